# SPDX-License-Identifier: Apache-2.0
"""The metrics that an application defines in code, and passes to the bridge as `metrics=`."""

from __future__ import annotations

import logging
import pickle
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, Final

from heliograph._util.files.problems import shorten
from heliograph.catalog._mapping.exported import OtelInstrument
from heliograph.metrics._aggregate import instrument_of
from heliograph.metrics._definitions import Definition, values_of
from heliograph.otel._process.bridge_registry import running_bridges
from heliograph.otel.errors import ConfigurationError, Fault
lazy from heliograph.catalog._mapping.prometheus_names import metric_name

_log: Final = logging.getLogger("heliograph.otel")


class DefinedMetrics:
    """Validated definitions, which compare by value and can be passed to a spawned child.

    Attributes:
        events: The events that the metrics use, even if a spawned child couldn't get all of them.

    Raises:
        ConfigurationError: An item is not a definition, or two have the same name.
    """

    def __init__(self, argument: Any = ()) -> None:
        is_collection = isinstance(argument, Iterable) and not isinstance(argument, str)
        self._definitions: list[Definition] = []
        self._names: set[tuple[str, str]] = set()
        faults = []
        for item in argument if is_collection else [argument]:
            if not isinstance(item, Definition):
                fix = "pass definitions, such as heliograph.metrics.counter(...)"
                faults.append(Fault("metrics", f"has {shorten(repr(item))}", fix))
            elif item in self:
                faults.append(Fault("metrics", f"has {item.name} twice", "rename one of them"))
            else:
                self._definitions.append(item)
                self._names |= _names_of(item.name, item.unit, instrument_of(item))
        if faults:
            raise ConfigurationError(faults)
        events = frozenset(event for item in self for event in (*item.events, *item.ended_by))
        is_copy = isinstance(argument, DefinedMetrics)
        self.events: frozenset[str] = argument.events if is_copy else events

    def __iter__(self) -> Iterator[Definition]:
        return iter(self._definitions)

    def __contains__(self, definition: Definition) -> bool:
        return self.clashes(definition.name, definition.unit, instrument_of(definition))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, DefinedMetrics) and self._values() == other._values()

    __hash__: ClassVar[None] = None  # type: ignore[assignment]  # functions may be unhashable

    def _values(self) -> Mapping[str, list[object]]:
        return {definition.name: values_of(definition) for definition in self}

    def clashes(self, name: str, unit: str, instrument: OtelInstrument) -> bool:
        """Return whether a metric has the name of a definition, over OTLP or in Prometheus."""
        return bool(self._names) and not self._names.isdisjoint(_names_of(name, unit, instrument))

    def __reduce__(self) -> tuple[Any, ...]:
        # Pickle each one separately, so that a lambda doesn't cost the child its other settings.
        items = [(item.name, _has_function(item), _pickle(item)) for item in self]
        return _restore, (items,), {"events": self.events}


def _names_of(name: str, unit: str, instrument: OtelInstrument) -> set[tuple[str, str]]:
    return {("otlp", name.lower()), ("prometheus", metric_name(name, unit, instrument))}


def _has_function(definition: Definition) -> bool:
    return any(map(callable, values_of(definition)))


def _pickle(definition: Definition) -> bytes | None:
    try:
        pickled = pickle.dumps(definition)
    except Exception:  # noqa: BLE001 - a function may be any object; the child reports it
        return None
    # A copy of a pipe or queue would close the child's descriptors that have the same numbers.
    return None if b"multiprocessing.connection" in pickled else pickled


def _unpickle(pickled: bytes | None) -> Definition | None:
    try:
        return None if pickled is None else pickle.loads(pickled)  # noqa: S301 - from the parent
    except Exception:  # noqa: BLE001 - this imports the function's module; the caller reports it
        return None


def _restore(items: Sequence[tuple[str, bool, bytes | None]]) -> DefinedMetrics:
    """Rebuild the parent's definitions in a spawned child, which has imported the main module."""
    # Unpickle first, because that may import a module that configures its own definitions.
    copies = {name: _unpickle(pickled) for name, _, pickled in items}
    identities = [getattr(bridge, "identity", None) for bridge in running_bridges()]
    at_import = {item.name: item for known in filter(None, identities) for item in known.metrics}
    definitions = []
    for name, has_function, _ in items:
        # Even if a function can be copied, the copy may not compare equal to the child's own.
        definition = at_import[name] if has_function and name in at_import else copies[name]
        if definition is None:
            _log.warning(
                "This child process doesn't record the metric %s, because it can't get one of its "
                "functions. Use module-level functions, or call `configure` when the main module "
                "is imported",
                name,
            )
        else:
            definitions.append(definition)
    return DefinedMetrics(definitions)
