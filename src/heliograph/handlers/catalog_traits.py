# SPDX-License-Identifier: Apache-2.0
"""The facts that handlers need from a catalog: sensitive fields, severities and units."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

from heliograph._core import declared_catalogs
from heliograph._core.context import with_bound
from heliograph.spans import EMPTY
from heliograph.telemetry import FAILURE

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from heliograph.catalog.catalog import Catalog
    from heliograph.catalog.model import Document, EventSpec, Severity

_Name: TypeAlias = "str | os.PathLike[str]"
CatalogLike: TypeAlias = "Catalog | Document | _Name | Iterable[_Name]"
"""A catalog, or the arguments of `heliograph.catalog.load`: one or more names or paths."""

_log: Final = logging.getLogger("heliograph.catalog")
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


@dataclass(frozen=True, slots=True)
class _Declarations:
    """What a handler's catalogs declare. It is replaced as a whole, so threads need no lock."""

    module_count: int = 0
    """The number of standalone modules whose catalogs are included."""
    specs: Mapping[str, EventSpec] = field(default_factory=dict)
    traits: dict[str, Traits] = field(default_factory=dict)
    sensitive: frozenset[str] = frozenset()
    url_keys: dict[str, str] = field(default_factory=dict)
    """The attribute name of each field key that holds a URL or a route."""
    reports: Mapping[str, str] = field(default_factory=dict)
    described: frozenset[str] = frozenset()
    """The events whose severity and units apply. The other `specs` are only used for redaction."""

    @classmethod
    def of(
        cls,
        given: Sequence[Document],
        discovered: Sequence[Document],
        embedded: Sequence[Mapping[str, Any]] = (),
    ) -> _Declarations:
        from heliograph.catalog.exported import REPORTS, sensitive_keys
        from heliograph.catalog.find import with_standalone
        from heliograph.catalog.redaction import HTTP_ROUTE, URL_ATTRIBUTES
        from heliograph.catalog.shared_attributes import propagate_sensitivity

        modules = with_standalone((), embedded) if embedded else []
        described = frozenset(name for each in (*given, *modules) for name in each.events)
        names = {each.name for each in given}
        others = [each for each in discovered if each.name not in names]
        documents = propagate_sensitivity([*given, *others, *modules])
        # If two catalogs declare an event, the first one wins.
        specs = {name: spec for each in reversed(documents) for name, spec in each.events.items()}
        url_keys = {
            each.key: each.attribute
            for document in documents
            for each in document.fields.values()
            if each.attribute in URL_ATTRIBUTES or each.attribute == HTTP_ROUTE
        }
        traits = {} if FAILURE in described else {FAILURE: _HANDLER_FAILURE_TRAITS}
        sensitive = sensitive_keys(documents)
        return cls(len(embedded), specs, traits, sensitive, url_keys, REPORTS, described)


class Declared:
    """Looks up event traits in a catalog, and falls back to what the event's name implies.

    The catalogs of standalone modules always apply, even if a module is imported later. With
    `discover`, the sensitive fields of all installed and application catalogs are redacted too.
    """

    __slots__ = ("_discovered", "_documents", "_latest")

    def __init__(self, catalog: CatalogLike | None = None, *, discover: bool = True) -> None:
        self._documents: Sequence[Document] = ()
        self._discovered = _discover_catalogs() if discover else ()
        if catalog is not None:
            from heliograph.catalog.model import Document

            loaded = _load_catalog(catalog)
            self._documents = [loaded] if isinstance(loaded, Document) else loaded.documents
        self._latest = _Declarations.of(self._documents, self._discovered)

    def _current(self) -> _Declarations:
        # A standalone module declares its catalog before it emits its first event.
        if (latest := self._latest).module_count != len(declared_catalogs.declared):
            embedded = [*declared_catalogs.declared.values()]
            latest = self._latest = _Declarations.of(self._documents, self._discovered, embedded)
        return latest

    def prepare_metadata(
        self, metadata: Mapping[str, Any], others: Iterable[Declared] = ()
    ) -> Mapping[str, Any]:
        """Return an event's metadata plus the bound fields, with declared URLs redacted.

        The declarations of `others` apply in addition to this object's own.
        """
        own = self._current()
        sensitive, url_keys = own.sensitive, own.url_keys
        for other in map(Declared._current, others):
            sensitive, url_keys = sensitive | other.sensitive, other.url_keys | url_keys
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
        known = self._current()
        traits = known.traits.get(event) or _lookup(known, event)
        if event in known.reports:
            from heliograph.catalog.exported import class_only

            if class_only(known.specs, event, metadata):
                hidden = traits.hidden_metadata | {"stacktrace"}
                return replace(traits, hidden_metadata=hidden, messages=False)
        return traits


def _lookup(known: _Declarations, event: str) -> Traits:
    spec = known.specs.get(event)
    if spec is None:
        # Not cached, because the number of undeclared names is unbounded.
        return _infer_traits(event)
    traits = _build_traits(spec)
    if event not in known.described:
        inferred = _infer_traits(event)
        traits = replace(traits, severity=inferred.severity, units=inferred.units)
    known.traits[event] = traits
    return traits


def _infer_traits(event: str) -> Traits:
    return _UNDECLARED_SPAN_EVENTS.get(event.rpartition(".")[2], _UNDECLARED)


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


def _discover_catalogs() -> Sequence[Document]:
    """Return the application's own and the installed catalogs, or none if PyYAML is missing."""
    from heliograph.catalog.registry import listed_in_environment

    directory = ""
    with suppress(OSError):  # the working directory was deleted
        directory = os.getcwd()  # noqa: PTH109 - only a cache key
    return _load_known(directory, *listed_in_environment(), *sys.path)


@lru_cache(1)
def _load_known(*_search_paths: str) -> Sequence[Document]:
    """Load the known catalogs once for all handlers. The arguments are only the cache key."""
    from heliograph.catalog.find import OWN, installed, load_known

    try:
        return load_known().documents
    except ImportError as failure:
        if names := [name for name, each in installed().items() if each.origin != OWN]:
            _log.warning("Can't redact the sensitive fields of %s: %s", ", ".join(names), failure)
        return ()


def _load_catalog(catalog: CatalogLike) -> Catalog | Document:
    if isinstance(catalog, (str, os.PathLike)):
        from heliograph.catalog.find import load

        return load(catalog)
    if isinstance(catalog, Iterable):
        from heliograph.catalog.find import load

        return load(*catalog)
    return catalog
