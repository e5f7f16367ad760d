# SPDX-License-Identifier: Apache-2.0
"""Validation of the arguments of metric definitions."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise
from math import inf, isfinite
from operator import attrgetter, itemgetter, methodcaller
from typing import Any, Final, NoReturn
lazy from inspect import Parameter

from heliograph import EventNameError
from heliograph._argument_checks import NameOrHandle, check_name, resolve_events
from heliograph._util.records import FrozenRecord
from heliograph.catalog._metric_defaults import default_buckets
from heliograph.catalog._standard_names import ERROR_TYPE, SPAN_ENDINGS, Instrument
from heliograph.catalog._units import conversion, intended_ucum_code, same_family
from heliograph.metrics._definitions import Condition, Definition, Measure, Tag, Tagging
from heliograph.metrics._unrecorded import unrecorded
from heliograph.metrics.errors import DefinitionError
lazy from heliograph._util.files.problems import shorten
lazy from heliograph._util.signatures import signature_of

type Events = NameOrHandle | Iterable[NameOrHandle]

_log: Final = logging.getLogger("heliograph.metrics")
# The metadata keys from which `error.type` is derived for events without a catalog.
_DEFAULT_ERROR_SOURCES: Final = (("result", False), ("reason", False))


class DefinitionBuilder:
    """Validates the arguments of one definition, and builds it."""

    def __init__(self, name: Any, instrument: Instrument, event: Events | None) -> None:
        self.label: str = _short_repr(name)
        self.name: str = name
        self.instrument: Instrument = instrument
        self.text(name, "name")
        segments = name.split(".")
        if not all(segments) or not name.isascii() or not name.isprintable() or " " in name:
            self.fail("malformed name", 'use dotted segments, as in "shop.order.placed.count"')
        # OpenTelemetry's limit for instrument names.
        if len(name) > 255:
            self.fail(f"name has {len(name)} characters", "the maximum is 255")
        self.last: str = segments[-1]
        if isinstance(event, Iterator):  # it is read twice
            event = list(event)
        self.events: tuple[str, ...] = self._validate_events(event, ".".join(segments[:-1]))
        # Without any of its stages, a span's handle stands for no event.
        self._has_only_spans: bool = event is not None and not resolve_events(event, ())

    def definition(self, **fields: Any) -> Definition:
        """Build the definition from arguments that the other methods have validated."""
        definition = Definition(self.name, self.instrument, self.events, **fields)
        unrecorded.note_defined(definition)
        return definition

    def fail(self, problem: str, fix: str, cause: Exception | None = None) -> NoReturn:
        """Raise a `DefinitionError` that names the metric, the problem and the fix."""
        raise DefinitionError(f"{self.instrument} {self.label}: {problem}; {fix}") from cause

    def text(self, value: Any, argument: str) -> str:
        if not isinstance(value, str):
            self.fail(f"{argument} is {_short_repr(value)}", "expected a string")
        return value

    def flag(self, value: Any, argument: str) -> bool:
        if not isinstance(value, bool):
            self.fail(f"{argument} is {_short_repr(value)}", "expected True or False")
        return value

    def limit(self, value: Any) -> int:
        if isinstance(value, bool) or not isinstance(value, int) or value < 1:
            self.fail(f"cardinality_limit is {_short_repr(value)}", "expected a positive integer")
        return value

    def _validate_events(self, event: Events | None, default: str) -> tuple[str, ...]:
        if event is None:
            if not default:
                self.fail("no event", "add event=..., or start the name with the event's name")
            event = default
        return self._event_names(event)

    def _event_names(self, names: Events) -> tuple[str, ...]:
        try:
            # As in a catalog, a span is measured when it ends, so that it only counts once.
            events = tuple(map(check_name, resolve_events(names, SPAN_ENDINGS)))
        except (TypeError, EventNameError) as failure:
            self.fail(str(failure), "pass an event name or a list of them", failure)
        if not events:
            self.fail("no event", "name at least one")
        if len(set(events)) < len(events):
            self.fail("an event is listed twice", "remove the duplicate")
        return events

    def ended_by(
        self, names: Events | None, tags: Any, tag_values: Tagging | None
    ) -> tuple[str, ...]:
        if names is None:
            return ()
        if callable(tags) or tag_values is not None:
            self.fail("ended_by needs tags that are keys, not a function", "list the tag keys")
        if not tags:
            self.fail("ended_by without tags", "add the tags that identify the series to end")
        events = self._event_names(names)
        for event in events:
            if event in self.events:
                self.fail(f"{event} both sets the value and ends it", "name another event")
        return events

    def measurement(self, measurement: Any) -> str | Measure | None:
        if measurement is None:
            return None if self.instrument == "counter" else self.last
        if self.instrument == "counter":
            key = repr(measurement) if isinstance(measurement, str) else "KEY"
            self.fail(
                "a counter counts events, and doesn't add up a measurement",
                "use metrics.sum to add it up, or replace measurement= with keep=lambda metadata, "
                f"measurements: {key} in measurements to count the events that have it",
            )
        if callable(measurement):
            return self._adapt_function(measurement, "measurement", "measurements", "metadata")
        key = self.text(measurement, "measurement")
        if not key:
            self.fail("measurement is empty", "expected a key or a function")
        return key

    def units(self, unit: str | None, measured: str | None, measurement: Any) -> dict[str, Any]:
        """Validate the units, and determine the conversion factor between them."""
        for code in (unit, measured):
            if code is not None and not self.text(code, "unit"):
                self.fail("empty unit", 'expected a UCUM code or "1"')
        if measured is None and self._may_be_span_duration(measurement):
            measured = self._infer_duration_unit(unit)
        source = measured or unit or "1"
        target = unit or source
        factor = conversion(source, target)
        if factor is None:
            suggestions = [
                repr(intended_ucum_code(side))
                for side in (source, target)
                if intended_ucum_code(side)
            ]
            fix = f"did you mean {' and '.join(suggestions)}?" if suggestions else ""
            fix = fix or f"expected one of {', '.join(same_family(source))}"
            self.fail(f"cannot convert {source!r} to unit {target!r}", fix)
        double = factor != 1 or self.instrument in {"histogram", "summary"}
        return {"unit": target, "factor": factor, "double": double}

    def _may_be_span_duration(self, measurement: Any) -> bool:
        key = self.last if measurement is None else measurement
        stages = (event.rpartition(".")[2] for event in self.events)
        return key == "duration" and any(stage in SPAN_ENDINGS for stage in stages)

    def _infer_duration_unit(self, unit: str | None) -> str | None:
        """Return "ns" if the durations are known to be those of spans, and need converting."""
        if unit is None:
            _warn_of_duration_unit(self.name)
            return None
        if conversion("ns", unit) in {None, 1}:
            return None
        if not self._has_only_spans:
            # A program may emit events with such names itself, with durations in any unit.
            self.fail(
                f"the durations may be a span's, which are in ns instead of {unit}",
                f'pass measurement_unit="ns" for a span, or measurement_unit="{unit}" if you '
                "emit these events yourself",
            )
        return "ns"

    def buckets(self, buckets: Any, unit: Any, measurement: Any) -> dict[str, Any]:
        if buckets is None and unit is None and self._may_be_span_duration(measurement):
            # An event's name doesn't prove that it is a span's. Both sets of bounds fit then,
            # because those in nanoseconds start above the others.
            unitless = () if self._has_only_spans else default_buckets("1")
            return {"buckets": (*unitless, *default_buckets("ns"))}
        if buckets is None:
            return {"buckets": default_buckets(unit if isinstance(unit, str) else "1")}
        if isinstance(buckets, str):
            if buckets != "exponential":
                self.fail(f"buckets is {_short_repr(buckets)}", 'expected bounds or "exponential"')
            return {"exponential": True}
        bounds = self._validate_items(buckets, "buckets")
        if bounds[-1:] == (inf,):  # prometheus_client lists the last bucket too
            bounds = bounds[:-1]
        for bound in bounds:
            if isinstance(bound, bool) or not isinstance(bound, int | float):
                self.fail(f"bucket {_short_repr(bound)}", "expected a number")
            if not isfinite(bound):
                self.fail(f"bucket {bound}", "omit it, because the last bucket is always unbounded")
        for lower, upper in pairwise(bounds):
            if upper <= lower:
                self.fail(f"bucket {upper} is not above {lower}", "bounds must be increasing")
        return {"buckets": bounds}

    def tags(
        self, tags: Iterable[str] | Mapping[str, str] | Tagging, values: Tagging | None
    ) -> dict[str, Any]:
        """Validate the tags, and determine the sources of `error.type`."""
        fields: dict[str, Any] = {}
        if values is not None:
            fields["tag_values"] = self._adapt_function(values, "tag_values", "metadata")
        if callable(tags):
            if values is not None:
                self.fail(
                    "tags is a function, so tag_values is never used",
                    "do both in the tags function",
                )
            fields["tagging"] = self._adapt_function(tags, "tags", "metadata")
            return fields
        if isinstance(tags, str):
            self.fail(f"tags is the string {tags!r}", f"write [{tags!r}]")
        keys = self._validate_items(tags, "tags")
        names = tuple(tags.values()) if isinstance(tags, Mapping) else keys
        for name in (*keys, *names):
            if not self.text(name, "tag"):
                self.fail("empty tag", "expected a metadata key")
        for listed in (keys, names):
            if len(set(listed)) < len(listed):
                self.fail("a tag is listed twice", "remove the duplicate")
        if ERROR_TYPE in keys:
            fields["errors"] = {event: _error_sources(event) for event in self.events}
        pairs = zip(keys, names, strict=True)
        fields["tags"] = tuple(Tag(key, name) for key, name in pairs if key != ERROR_TYPE)
        return fields

    def conditions(self, keep: Any, drop: Any) -> dict[str, Any]:
        if keep is not None and drop is not None:
            self.fail("both keep and drop", "use only one of them")
        event_filter = drop if keep is None else keep
        argument = "drop" if keep is None else "keep"
        if event_filter is None:
            return {}
        if callable(event_filter):
            predicate = self._adapt_function(event_filter, argument, "metadata", "measurements")
            return {"predicate": predicate, "inverted": keep is None}
        if not isinstance(event_filter, Mapping) or not event_filter:
            self.fail(
                f"{argument} is {_short_repr(event_filter)}",
                "use {key: value or [values]} or a function",
            )
        conditions = []
        for key, expected in event_filter.items():
            values = tuple(expected) if isinstance(expected, list | tuple | set) else (expected,)
            if isinstance(expected, set):  # its order differs between processes
                values = tuple(sorted(values, key=repr))
            if self.text(key, f"key of {argument}") == ERROR_TYPE:
                self.fail(
                    f"{argument} compares {ERROR_TYPE!r}, which is not a metadata key",
                    "use a function of the metadata",
                )
            if not values:
                self.fail(f"{argument} compares {key!r} with no value", "name a value")
            for value in values:
                if not isinstance(value, str | int | float):
                    self.fail(
                        f"{argument} compares {key!r} with {_short_repr(value)}", "compare scalars"
                    )
            conditions.append(Condition(key, values))
        return {"keep": tuple(conditions), "inverted": keep is None}

    def _validate_items(self, items: Iterable[Any], argument: str) -> tuple[Any, ...]:
        try:
            return tuple(items)
        except TypeError as failure:
            self.fail(f"{argument} is {_short_repr(items)}", "expected a list", failure)

    def _adapt_function(
        self, function: Callable[..., Any], argument: str, *names: str
    ) -> Callable[..., Any]:
        """Validate a function's signature, and adapt it to accept all the named arguments."""
        if isinstance(function, attrgetter | itemgetter | methodcaller):
            # Some Python versions report their signature as (*args, **kwargs).
            return _first_only(function, len(names))
        try:
            parameters = signature_of(function).parameters.values()
        except TypeError, ValueError:
            return _first_only(function, len(names))  # a builtin, such as len
        positional = [p for p in parameters if p.kind <= Parameter.POSITIONAL_OR_KEYWORD]
        needed = len([p for p in positional if p.default is Parameter.empty])
        required_keywords = [
            p.name
            for p in parameters
            if p.kind is Parameter.KEYWORD_ONLY and p.default is Parameter.empty
        ]
        arity = len(positional)
        if any(p.kind is Parameter.VAR_POSITIONAL for p in parameters):
            arity = max(arity, len(names))
        if required_keywords or not needed <= len(names) or not arity:
            signatures = " or ".join(f"({', '.join(names[: i + 1])})" for i in range(len(names)))
            problem = f"{argument} is a function that cannot be called with {signatures}"
            self.fail(problem, "change its signature")
        if len(positional) > 1 and _captures_value(positional[1]):
            arity = 1
        arity = min(arity, len(names))
        return function if arity == len(names) else _first_only(function, len(names))


def _error_sources(event: str) -> tuple[tuple[str, bool], ...]:
    """Return the sources of `error.type`. As in a catalog, what ended a span takes precedence."""
    return _DEFAULT_ERROR_SOURCES[::-1] if event.endswith(".exception") else _DEFAULT_ERROR_SOURCES


def _captures_value(parameter: Parameter) -> bool:
    """Return whether a parameter only holds its default, as in `lambda tags, code=code: ...`."""
    default = parameter.default
    return not (default is Parameter.empty or default is None or isinstance(default, Mapping))


def _first_only(function: Callable[..., Any], arity: int) -> Callable[..., Any]:
    return function if arity == 1 else _FirstArgumentOnly(function)


def unwrap_adapter(value: object) -> object:
    """Return the application's function if a definition's value adapts it, or else that value."""
    return value.function if isinstance(value, _FirstArgumentOnly) else value


@dataclass(frozen=True, slots=True, repr=False, eq=False)
class _FirstArgumentOnly(FrozenRecord):
    """Drops a call's second argument. Unlike a lambda, it can be compared and pickled."""

    function: Callable[[Any], Any]

    def __call__(self, first: Any, _second: Any) -> Any:
        return self.function(first)


@lru_cache(maxsize=1024)  # logs once, even if the definition is rebuilt
def _warn_of_duration_unit(name: str) -> None:
    _log.warning(
        "The metric %s has no unit, so it records a span's duration in nanoseconds. Pass "
        'unit="s" and measurement_unit="ns" to convert it.',
        name,
    )


def _short_repr(value: object) -> str:
    try:
        return shorten(repr(value))
    except Exception:  # noqa: BLE001 - a `repr` that fails must not hide the problem
        return f"a {type(value).__name__}"
