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
"""A catalog, or the arguments of `heliograph.catalog.load`: one or more names or paths."""

_DEFAULT_UNITS: Final[Mapping[str, str]] = MappingProxyType({"duration": "ns"})


@dataclass(frozen=True, slots=True)
class Traits:
    """The declared properties of an event, or the defaults for an undeclared one."""

    severity: Severity | None
    """`"error"` for a span's exception; None if it is not declared."""
    kind: Literal["point", "start", "stop", "exception"]
    """For an undeclared event, this is inferred from the last segment of its name."""
    hidden_measurements: frozenset[str] = frozenset()
    hidden_metadata: frozenset[str] = frozenset()
    messages: bool = True
    """Whether exception messages may be shown, rather than just the exception's class."""
    units: Mapping[str, str] = field(default_factory=lambda: _DEFAULT_UNITS)
    """The unit of each measurement, except the two timestamps."""


_UNDECLARED: Final = Traits(None, "point")
_UNDECLARED_SPAN_EVENTS: Final = {
    "start": Traits(None, "start"),
    "stop": Traits(None, "stop"),
    "exception": Traits("error", "exception"),
}
# A failing handler's event may be sensitive, even if heliograph's own catalog is not loaded.
_HANDLER_FAILURE_TRAITS: Final = Traits(
    "error", "point", hidden_metadata=frozenset({"handler_config", "measurements", "metadata"})
)
_TIMESTAMP_KEYS: Final = frozenset({"monotonic_time", "system_time"})


class Declared:
    """Looks up event traits in a catalog, and falls back to what the event's name implies."""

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

            loaded = _load_catalog(catalog)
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
            self._traits[FAILURE] = _HANDLER_FAILURE_TRAITS
            if FAILURE in self._specs:
                self._traits[FAILURE] = _build_traits(self._specs[FAILURE])

    def prepare_metadata(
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
        """Return an event's traits. Nothing is hidden for an undeclared event.

        A failure report names the event whose handler failed in its metadata. That event's catalog
        decides how much of the exception may be shown.
        """
        traits = self._lookup(event)
        if event in self._reports and self._class_only(self._specs, event, metadata):
            hidden = traits.hidden_metadata | {"stacktrace"}
            return replace(traits, hidden_metadata=hidden, messages=False)
        return traits

    def _lookup(self, event: str) -> Traits:
        traits = self._traits.get(event)
        if traits is None:
            spec = self._specs.get(event)
            if spec is None:
                # Not cached, because the number of undeclared names is unbounded.
                return _UNDECLARED_SPAN_EVENTS.get(event.rpartition(".")[2], _UNDECLARED)
            traits = self._traits[event] = _build_traits(spec)
        return traits


def _build_traits(spec: EventSpec) -> Traits:
    from heliograph.catalog.exported import unexported_keys

    hidden_measurements, hidden_metadata = unexported_keys(spec)
    units = {
        use.key: use.field.unit or "" for use in spec.measurements if use.key not in _TIMESTAMP_KEYS
    }
    return Traits(
        severity="error" if spec.kind == "exception" else spec.severity,
        kind=spec.kind,
        hidden_measurements=hidden_measurements,
        hidden_metadata=hidden_metadata,
        messages=not spec.class_only,
        units=units,
    )


def _load_catalog(catalog: CatalogLike) -> Catalog | Document:
    if isinstance(catalog, (str, os.PathLike)):
        from heliograph.catalog.find import load

        return load(catalog)
    if isinstance(catalog, Iterable):
        from heliograph.catalog.find import load

        return load(*catalog)
    return catalog
