# SPDX-License-Identifier: Apache-2.0
"""Runtime validation of emitted events against their catalog.

Each event's checker is compiled on first use, so a check costs only a few dictionary lookups and
type tests. Violations are logged and exported, so they mention types rather than values, which may
be sensitive. Only `Catalog.check` and the mode `raise` quote a public field's disallowed value.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from itertools import count
from numbers import Integral, Real
from traceback import StackSummary
from typing import Any, Final, Literal, TypeAlias, get_args

import heliograph
from heliograph import Error, Ok
from heliograph._util.files.problems import did_you_mean, listing, nearest, shorten
from heliograph.catalog._model import EventSpec, FieldSpec, Use
from heliograph.catalog.errors import ConformanceError, Violation

Mode: TypeAlias = Literal["raise", "report", "sample"]
"""How `enforce` handles violations."""

VIOLATION: Final = "heliograph.catalog.violation"
"""The event that reports a violation, declared in heliograph.yaml."""

MAX_ELEMENTS: Final = 100
"""Maximum number of array elements to check, which bounds the cost of a check."""

# Bounds the per-name caches, which dynamically generated event names could otherwise grow without
# limit.
_MAX_TRACKED_NAMES: Final = 1024

_GOLDEN_RATIO: Final = (1 + 5**0.5) / 2

type _Check = "Callable[[Any], str]"

_log = logging.getLogger("heliograph.catalog.conformance")


# --- types ---


def _is_int(value: Any) -> bool:
    return isinstance(value, (int, Integral)) and not isinstance(value, bool)


def _is_number(value: Any) -> bool:
    return isinstance(value, (int, float, Decimal, Real)) and not isinstance(value, bool)


SCALAR_CHECKS: Final[Mapping[str, Callable[[Any], bool]]] = frozendict(
    {
        "string": lambda value: isinstance(value, str),
        "int": _is_int,
        # An int is accepted as a float, as in type checkers, and so are NaN and infinity. A
        # Decimal or a NumPy scalar is accepted because it is exported as a number.
        "float": _is_number,
        "number": _is_number,
        "bool": lambda value: isinstance(value, bool),
        "bytes": lambda value: isinstance(value, bytes | bytearray | memoryview),
    }
)

_OTHER_CHECKS: Final[Mapping[str, Callable[[Any], bool]]] = frozendict(
    {
        "map": lambda value: isinstance(value, Mapping),
        "any": lambda _: True,
        "result": lambda value: isinstance(value, Ok | Error),
        "exception": lambda value: isinstance(value, BaseException),
        "stacktrace": lambda value: isinstance(value, StackSummary),
    }
)


def matches_type(kind: str, value: Any) -> bool:
    """Return whether a value has the given field type. Array elements are not checked."""
    if kind.endswith("[]"):
        return isinstance(value, list | tuple)
    check = SCALAR_CHECKS.get(kind) or _OTHER_CHECKS[kind]
    return check(value)


# --- events ---


class Conformance:
    """Validates events against their specs, including those of aliases."""

    def __init__(self, events: Mapping[str, EventSpec], *, quote_values: bool = True) -> None:
        self._quote_values: bool = quote_values
        self._events = events
        self._namespaces = frozenset(name.partition(".")[0] for name in events)
        self._checkers: dict[str, _Checker] = {}
        self._unknown: dict[str, list[Violation]] = {}

    def concerns(self, event: str) -> bool:
        """Return whether an event is in a namespace that these catalogs cover.

        The namespace is the first segment of the name. A name without a dot can't belong to
        another library, so it is always covered.
        """
        first, dot, _ = event.partition(".")
        return not dot or first in self._namespaces

    def check(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> list[Violation]:
        checker = self._checkers.get(event)
        if checker is None:
            spec = self._events.get(event)
            if spec is None:
                return self._unknown_event(event)
            checker = self._checkers[event] = _Checker(spec, self._quote_values)
        return checker.check(measurements, metadata)

    def _unknown_event(self, event: str) -> list[Violation]:
        violations = self._unknown.get(event)
        if violations is None:
            if len(self._unknown) >= _MAX_TRACKED_NAMES:
                return [Violation(event, "", "no catalog declares it")]
            present = [name for name, spec in self._events.items() if spec.alias_of is None]
            suggestion = did_you_mean(event, present, "declare it, or correct the name")
            violations = [Violation(event, "", f"no catalog declares it; {suggestion}")]
            self._unknown[event] = violations
        return list(violations)


class _Checker:
    def __init__(self, spec: EventSpec, quote_values: bool) -> None:
        self._event = spec.name
        self._alias_of = spec.alias_of
        self._parts = (
            ("measurements", *_compile(spec.measurements, quote_values)),
            ("metadata", *_compile(spec.metadata, quote_values)),
        )

    def check(self, measurements: object, metadata: object) -> list[Violation]:
        violations: list[Violation] = []
        if self._alias_of is not None:
            problem = f"deprecated name; renamed to {self._alias_of}"
            violations.append(Violation(self._event, "", problem))
        for (part, required, checks), values in zip(
            self._parts, (measurements, metadata), strict=True
        ):
            if not isinstance(values, Mapping):
                self._add(violations, part, f"expected a mapping, got {_type_name(values)}")
                continue
            misspelled: set[str] = set()
            for key, value in values.items():
                check = checks.get(key)
                if check is None:
                    absent = checks.keys() - values.keys()
                    misspelled.update(nearest(str(key), absent)[:1])
                    suggestion = did_you_mean(str(key), absent)
                    problem = f"undeclared; {suggestion}" if suggestion else "undeclared"
                    self._add(violations, f"{part}.{shorten(str(key))}", problem)
                elif (value is not None or key in required) and (problem := check(value)):
                    self._add(violations, f"{part}.{key}", problem)
            for key in required:
                if key not in values and key not in misspelled:
                    self._add(violations, f"{part}.{key}", "missing")
        return violations

    def _add(self, violations: list[Violation], path: str, problem: str) -> None:
        violations.append(Violation(self._event, path, problem))


def _compile(uses: Sequence[Use], quote_values: bool) -> tuple[tuple[str, ...], dict[str, _Check]]:
    checks = {use.key: _compile_field_check(use.field, quote_values) for use in uses}
    return tuple(use.key for use in uses if use.required), checks


def _type_name(value: object) -> str:
    cls = type(value)
    # NumPy's boolean is also named `bool`, which would result in "expected bool, got bool".
    is_ambiguous = cls.__name__ in SCALAR_CHECKS and cls.__module__ != "builtins"
    return f"{cls.__module__}.{cls.__name__}" if is_ambiguous else cls.__name__


def _compile_field_check(field: FieldSpec, quote_values: bool) -> _Check:
    """Build a validator that returns an error message, or an empty string for a valid value."""
    kind = field.type
    if not kind.endswith("[]"):
        return _compile_value_check(kind, field, quote_values)
    check_element = _compile_value_check(kind.removesuffix("[]"), field, quote_values)

    def check_array(value: Any) -> str:
        if not matches_type(kind, value):
            return f"expected {kind}, got {_type_name(value)}"
        for index, element in enumerate(value[:MAX_ELEMENTS]):
            if problem := check_element(element):
                return f"element {index}: {problem}"
        return ""

    return check_array


def _compile_value_check(kind: str, field: FieldSpec, quote_values: bool) -> _Check:
    scalar = SCALAR_CHECKS.get(kind)
    values = frozenset(field.values)

    def check_type(value: Any) -> str:
        if kind == "result" and isinstance(value, BaseException):
            return ""  # a standalone module has no `Error` class to wrap it in
        return "" if matches_type(kind, value) else f"expected {kind}, got {_type_name(value)}"

    def check_scalar(value: Any) -> str:
        return "" if scalar(value) else f"expected {kind}, got {_type_name(value)}"  # type: ignore[misc]  # not None where it is used

    def check_value(value: Any) -> str:
        if problem := check_type(value):
            return problem
        if value in values:
            return ""
        if field.sensitive or not quote_values:
            return "not among its declared values"
        listed = listing(map(str, field.values))
        return f"{shorten(repr(value))} is not among its declared values ({listed})"

    if values:
        return check_value
    return check_type if scalar is None else check_scalar


def enforce(
    conformance: Conformance,
    mode: Mode,
    rate: float,
    telemetry: heliograph.Telemetry,
    catalog_of: Callable[[str], str | None],
) -> heliograph.Observation:
    """Validate the events that `telemetry` emits until the observation is closed.

    See `Catalog.enforce`.
    """
    if mode not in get_args(Mode):
        raise ValueError(f"invalid mode {mode!r}: expected one of {', '.join(get_args(Mode))}")
    if not 0 < rate <= 1:
        raise ValueError(f"invalid rate {rate!r}: must be greater than 0 and at most 1")

    if mode == "raise":

        def raise_on_violation(
            event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
        ) -> None:
            if not conformance.concerns(event):
                return
            if violations := conformance.check(event, measurements, metadata):
                raise ConformanceError(event, violations)

        return telemetry.observe(raise_on_violation, on_failure="raise")

    reporter = _Reporter(telemetry, catalog_of)

    def report(event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> None:
        if event == VIOLATION or not conformance.concerns(event):
            return
        if violations := conformance.check(event, measurements, metadata):
            reporter.report(event, violations)

    if mode == "report" or rate == 1:
        return telemetry.observe(report)

    # Random sampling could miss a rare event, and a fixed stride could miss a periodic violation.
    # The fractional parts of the golden ratio's multiples start at 0, are uniform and never repeat.
    counters: dict[str, count[int]] = {}

    def sample(event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> None:
        counter = counters.get(event)
        if counter is None:
            counter = (
                count()
                if len(counters) >= _MAX_TRACKED_NAMES
                else counters.setdefault(event, count())
            )
        if next(counter) * _GOLDEN_RATIO % 1 < rate:
            report(event, measurements, metadata)

    return telemetry.observe(sample)


class _Reporter:
    """Emits a violation event for each nonconforming event, and logs once per event name."""

    def __init__(
        self, telemetry: heliograph.Telemetry, catalog_of: Callable[[str], str | None]
    ) -> None:
        self._telemetry = telemetry
        self._catalog_of = catalog_of
        self._logged: set[str] = set()

    def report(self, event: str, violations: Sequence[Violation]) -> None:
        problems = [str(violation) for violation in violations]
        metadata: dict[str, Any] = {"event_name": event, "problems": problems}
        if (catalog := self._catalog_of(event)) is not None:
            metadata["catalog"] = catalog
        self._telemetry.execute(VIOLATION, {"count": len(problems)}, metadata)
        if event not in self._logged and len(self._logged) < _MAX_TRACKED_NAMES:
            self._logged.add(event)
            _log.warning("%s does not conform to its catalog: %s", event, "; ".join(problems))
