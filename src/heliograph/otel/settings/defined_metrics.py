# SPDX-License-Identifier: Apache-2.0
"""The metrics that an application defines in code, and passes to the bridge as `metrics=`."""

from __future__ import annotations

import logging
import pickle
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields
from typing import Any, Final

from heliograph._util.files.problems import shorten
from heliograph.metrics.definitions import Definition
from heliograph.otel.process.bridge_registry import running_bridges
from heliograph.otel.settings.variable_parsing import ConfigurationError, Fault

_log: Final = logging.getLogger("heliograph.otel")


class DefinedMetrics:
    """Validated definitions, which compare by value and can be passed to a spawned child.

    Attributes:
        events: The events that the metrics use.

    Raises:
        ConfigurationError: An item is not a definition, or two have the same name.
    """

    def __init__(self, argument: Any = ()) -> None:
        is_collection = isinstance(argument, Iterable) and not isinstance(argument, str)
        self._by_name: dict[str, Definition] = {}
        faults = []
        for item in argument if is_collection else [argument]:
            if not isinstance(item, Definition):
                fix = "pass definitions, such as heliograph.metrics.counter(...)"
                faults.append(Fault("metrics", f"has {shorten(repr(item))}", fix))
            elif item.name in self:
                faults.append(Fault("metrics", f"has {item.name} twice", "rename one of them"))
            else:
                self._by_name[_normalize(item.name)] = item
        if faults:
            raise ConfigurationError(faults)
        self.events: frozenset[str] = frozenset(
            event for metric in self for event in (*metric.events, *metric.ended_by)
        )

    def __iter__(self) -> Iterator[Definition]:
        return iter(self._by_name.values())

    def __contains__(self, name: str) -> bool:
        return _normalize(name) in self._by_name

    def __eq__(self, other: object) -> bool:
        return isinstance(other, DefinedMetrics) and self._values() == other._values()

    __hash__ = None  # type: ignore[assignment]  # a definition's functions may be unhashable

    def _values(self) -> Mapping[str, list[object]]:
        return {definition.name: _values_of(definition) for definition in self}

    def reject_clashes(self, catalogs: Mapping[str, Iterable[str]]) -> None:
        """Raise `ConfigurationError` if one of the catalogs' metric names is also defined here."""
        fix = "rename the definition, or remove one of the two"
        faults = [
            Fault("metrics", f"has {name}, which the catalog {catalog!r} declares too", fix)
            for catalog, names in catalogs.items()
            for name in names
            if name in self
        ]
        if faults:
            raise ConfigurationError(faults)

    def __reduce__(self) -> tuple[Any, ...]:
        # Pickle each one separately, so that a lambda doesn't cost the child its other settings.
        return _restore, ([(item.name, _has_function(item), _pickle(item)) for item in self],)


def _normalize(name: str) -> str:
    """Return a key that is equal for names that OpenTelemetry or Prometheus would confuse."""
    return name.lower().replace("_", ".")


def _values_of(definition: Definition) -> list[object]:
    return [getattr(definition, field.name) for field in fields(definition)]


def _has_function(definition: Definition) -> bool:
    return any(map(callable, _values_of(definition)))


def _pickle(definition: Definition) -> bytes | None:
    try:
        return pickle.dumps(definition)
    except Exception:  # noqa: BLE001 - a function may be any object; the child reports it
        return None


def _restore(items: Iterable[tuple[str, bool, bytes | None]]) -> DefinedMetrics:
    """Rebuild the parent's definitions in a spawned child, which has imported the main module."""
    identities = [getattr(bridge, "identity", None) for bridge in running_bridges()]
    at_import = {
        definition.name: definition
        for identity in filter(None, identities)
        for definition in identity.metrics
    }
    definitions = []
    for name, has_function, pickled in items:
        # Even if a function can be copied, the copy may not compare equal to the child's own.
        if has_function and name in at_import:
            definitions.append(at_import[name])
            continue
        try:
            definitions.append(pickle.loads(pickled or b""))  # noqa: S301 - from the parent
        except Exception:  # noqa: BLE001 - unpickling imports the function's module
            _log.warning(
                "This child process doesn't record the metric %s, because it can't get one of its "
                "functions. Use module-level functions, or call `configure` when the main module "
                "is imported",
                name,
            )
    return DefinedMetrics(definitions)
