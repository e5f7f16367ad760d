# SPDX-License-Identifier: Apache-2.0
"""The facts that handlers need from a catalog: sensitive fields, severities and units."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

from heliograph._core.context import with_bound
from heliograph.spans import EMPTY
from heliograph.telemetry import FAILURE

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from heliograph.catalog.catalog import Catalog
    from heliograph.catalog.model import Document, EventSpec, Severity

_Name: TypeAlias = "str | os.PathLike[str]"
CatalogLike: TypeAlias = "Catalog | Document | _Name | Iterable[_Name]"
"""A catalog, or what `heliograph.catalog.load` takes: a name, a path, or several."""

_DURATION: Final[Mapping[str, str]] = MappingProxyType({"duration": "ns"})


@dataclass(frozen=True, slots=True)
class Traits:
    """What is declared of one event, or assumed of one that no catalog declares."""

    severity: Severity | None
    """`"error"` for a span's exception; None if it is not declared."""
    kind: Literal["point", "start", "stop", "exception"]
    """By the name's last segment if it is not declared."""
    hidden_measurements: frozenset[str] = frozenset()
    hidden_metadata: frozenset[str] = frozenset()
    messages: bool = True
    """Whether the text of exceptions may be shown, not only their class."""
    units: Mapping[str, str] = field(default_factory=lambda: _DURATION)
    """By key; the two clocks have none."""


_UNDECLARED: Final = Traits(None, "point")
_UNDECLARED_OF_SPANS: Final = {
    "start": Traits(None, "start"),
    "stop": Traits(None, "stop"),
    "exception": Traits("error", "exception"),
}
# A failing handler's event may be sensitive, even if heliograph's own catalog is not loaded.
_FAILURE: Final = Traits(
    "error", "point", hidden_metadata=frozenset({"handler_config", "measurements", "metadata"})
)
_CLOCKS: Final = frozenset({"monotonic_time", "system_time"})


class Declared:
    """The traits of every event in a catalog; without one, what a name shows."""

    __slots__ = ("_class_only", "_reports", "_sensitive", "_specs", "_traits", "_url_keys")
    _class_only: Callable[[Mapping[str, EventSpec], str, object], bool]

    def __init__(self, catalog: CatalogLike | None = None) -> None:
        self._specs: Mapping[str, EventSpec] = {}
        self._reports: Mapping[str, str] = {}
        self._traits: dict[str, Traits] = {}
        self._sensitive: frozenset[str] = frozenset()
        self._url_keys: dict[str, str] = {}  # field key -> attribute name
        if catalog is not None:
            from heliograph.catalog.exported import REPORTS, class_only, sensitive_keys
            from heliograph.catalog.model import Document
            from heliograph.catalog.redaction import HTTP_ROUTE, URL_ATTRIBUTES

            loaded = _loaded(catalog)
            self._specs = loaded.events
            documents = [loaded] if isinstance(loaded, Document) else loaded.documents
            self._sensitive = sensitive_keys(documents)
            self._url_keys = {
                each.key: each.attribute
                for document in documents
                for each in document.fields.values()
                if each.attribute in URL_ATTRIBUTES or each.attribute == HTTP_ROUTE
            }
            self._reports, self._class_only = REPORTS, class_only
            self._traits[FAILURE] = _FAILURE
            if FAILURE in self._specs:
                self._traits[FAILURE] = _traits(self._specs[FAILURE])

    def described(
        self, metadata: Mapping[str, Any], others: Iterable[Declared] = ()
    ) -> Mapping[str, Any]:
        """Return an event's metadata plus the bound fields, with declared URLs redacted.

        The declarations of `others` apply in addition to this object's own.
        """
        sensitive, url_keys = self._sensitive, self._url_keys
        for other in others:
            sensitive, url_keys = sensitive | other._sensitive, other._url_keys | url_keys
        found = with_bound(metadata, lambda name: name not in sensitive)
        with suppress(Exception):  # the handlers also print metadata that is not a readable mapping
            if keys := [key for key in url_keys if found.get(key) is not None]:
                from heliograph.catalog.redaction import redacted_urls

                urls = redacted_urls({url_keys[key]: str(found[key]) for key in keys})
                changed = {key: urls[name] for key in keys if (name := url_keys[key]) in urls}
                return {**found, **changed}
        return found

    def of(self, event: str, metadata: object = EMPTY) -> Traits:
        """Return the traits of an event; an unknown one hides nothing.

        An event that reports a failure says in its metadata for which other event code has failed.
        The catalog of that one decides what may be shown of the exception.
        """
        traits = self._of(event)
        if event in self._reports and self._class_only(self._specs, event, metadata):
            hidden = traits.hidden_metadata | {"stacktrace"}
            return replace(traits, hidden_metadata=hidden, messages=False)
        return traits

    def _of(self, event: str) -> Traits:
        traits = self._traits.get(event)
        if traits is None:
            spec = self._specs.get(event)
            if spec is None:
                # Not remembered: there may be any number of unknown names.
                return _UNDECLARED_OF_SPANS.get(event.rpartition(".")[2], _UNDECLARED)
            traits = self._traits[event] = _traits(spec)
        return traits


def _traits(spec: EventSpec) -> Traits:
    from heliograph.catalog.exported import withheld

    hidden_measurements, hidden_metadata = withheld(spec)
    units = {use.key: use.field.unit or "" for use in spec.measurements if use.key not in _CLOCKS}
    return Traits(
        severity="error" if spec.kind == "exception" else spec.severity,
        kind=spec.kind,
        hidden_measurements=hidden_measurements,
        hidden_metadata=hidden_metadata,
        messages=not spec.class_only,
        units=units,
    )


def _loaded(catalog: CatalogLike) -> Catalog | Document:
    if isinstance(catalog, (str, os.PathLike)):
        from heliograph.catalog.find import load

        return load(catalog)
    if isinstance(catalog, Iterable):
        from heliograph.catalog.find import load

        return load(*catalog)
    return catalog
