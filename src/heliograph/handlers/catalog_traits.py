# SPDX-License-Identifier: Apache-2.0
"""The facts that handlers need from a catalog: sensitive fields, severities and units."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

from heliograph._core import declared_catalogs
from heliograph._core.context import bound, with_bound
from heliograph._core.handlers import FAILURE_PAYLOAD_KEYS
from heliograph._core.policy import record
from heliograph.spans import EMPTY, SPAN_CONTEXT
from heliograph.telemetry import FAILURE

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from heliograph._core.policy import Policy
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
_HANDLER_FAILURE_TRAITS: Final = Traits("error", "point", hidden_metadata=FAILURE_PAYLOAD_KEYS)
_TIMESTAMP_KEYS: Final = frozenset({"monotonic_time", "system_time"})
_STANDARD_MEASUREMENTS: Final = _TIMESTAMP_KEYS | {"duration"}


@dataclass(frozen=True, slots=True)
class _Declarations:
    """What a handler's catalogs declare. It is replaced as a whole, so threads need no lock."""

    module_count: int
    """The number of standalone modules whose catalogs are included."""
    specs: Mapping[str, EventSpec]
    described: frozenset[str]
    """The events whose severity and units apply. The other `specs` are only used for redaction."""
    sensitive_keys: frozenset[str]
    """The keys that are omitted if they are bound."""
    url_keys: Mapping[str, str]
    """The attribute name of each field key that holds a URL or a route."""
    reports: Mapping[str, str]
    policy: Policy
    traits: dict[str, Traits] = field(default_factory=dict)
    """A cache, which is only valid for `policy`."""

    @classmethod
    def of(cls, given: Sequence[Document], discovered: Sequence[Document]) -> _Declarations:
        from heliograph.catalog.exported import REPORTS, sensitive_keys
        from heliograph.catalog.find import with_standalone
        from heliograph.catalog.policy import holds_url

        embedded = [*declared_catalogs.declared.values()]
        modules = with_standalone((), embedded)
        documents = [*given, *discovered, *modules]
        return cls(
            module_count=len(embedded),
            # If two catalogs declare an event, the first one wins.
            specs={
                name: spec
                for document in reversed(documents)
                for name, spec in document.events.items()
            },
            described=frozenset(
                name for document in (*given, *modules) for name in document.events
            ),
            sensitive_keys=sensitive_keys(documents),
            url_keys={
                spec.key: spec.attribute
                for document in documents
                for spec in document.fields.values()
                if spec.attribute is not None and holds_url(spec)
            },
            reports=REPORTS,
            policy=record.policy,
        )


class Declared:
    """Looks up event traits in a catalog, and falls back to what the event's name implies.

    Severities and units come from `catalog` and from standalone modules. Redaction follows the
    process-wide policy, so it also covers the catalogs that become known later.
    """

    __slots__ = ("_discovered", "_documents", "_latest")

    def __init__(self, catalog: CatalogLike | None = None) -> None:
        from heliograph.catalog.find import discover_catalogs
        from heliograph.catalog.policy import register

        self._discovered: Sequence[Document] = discover_catalogs()
        self._documents: Sequence[Document] = () if catalog is None else _load_documents(catalog)
        register(self._documents)
        self._latest: _Declarations = _Declarations.of(self._documents, self._discovered)

    def _current(self) -> _Declarations:
        latest = self._latest
        # A standalone module declares its catalog before it emits its first event.
        if latest.module_count != len(declared_catalogs.declared):
            latest = self._latest = _Declarations.of(self._documents, self._discovered)
        elif latest.policy is not record.policy:
            latest = self._latest = replace(latest, policy=record.policy, traits={})
        return latest

    def prepare(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
        """Return an event's measurements, and its metadata with bound fields and redacted URLs.

        The caller must still omit the keys that the event's traits hide.
        """
        declarations = self._current()
        policy = declarations.policy
        if policy.withholds(event):
            return _standard_values(measurements, metadata)
        if bound_fields := bound():
            from heliograph.catalog.redaction import sensitive_bindings

            hidden = sensitive_bindings(bound_fields) | declarations.sensitive_keys
            metadata = with_bound(metadata, lambda name: name not in hidden)
        url_keys = declarations.url_keys
        if event in policy.url_metadata:
            url_keys = {**url_keys, **policy.url_metadata[event]}
        return measurements, _redact_urls(metadata, url_keys) if url_keys else metadata

    def of(self, event: str, metadata: object = EMPTY) -> Traits:
        """Return an event's traits.

        A failure report names the event whose handler failed in its metadata. That event's catalog
        decides how much of the exception may be shown.
        """
        declarations = self._current()
        traits = declarations.traits.get(event) or _lookup(declarations, event)
        if event in declarations.reports:
            from heliograph.catalog.exported import class_only

            if class_only(declarations.specs, event, metadata):
                hidden = traits.hidden_metadata | {"stacktrace"}
                return replace(traits, hidden_metadata=hidden, messages=False)
        return traits


def _standard_values(
    measurements: Mapping[str, Any], metadata: Mapping[str, Any]
) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
    """Return only an event's times, span context and exception, which no catalog can hide."""
    try:
        return (
            {key: value for key, value in measurements.items() if key in _STANDARD_MEASUREMENTS},
            {
                key: value
                for key, value in metadata.items()
                if key == SPAN_CONTEXT or isinstance(value, BaseException)
            },
        )
    except Exception:  # noqa: BLE001 - a custom mapping can raise anything
        return EMPTY, EMPTY


def _redact_urls(metadata: Mapping[str, Any], url_keys: Mapping[str, str]) -> Mapping[str, Any]:
    with suppress(Exception):  # the handlers also print metadata that is not a readable mapping
        if keys := [key for key in url_keys if metadata.get(key) is not None]:
            from heliograph.catalog.redaction import redacted_urls

            urls = redacted_urls({url_keys[key]: str(metadata[key]) for key in keys})
            changed = {key: urls[url_keys[key]] for key in keys if url_keys[key] in urls}
            return {**metadata, **changed}
    return metadata


def _lookup(declarations: _Declarations, event: str) -> Traits:
    policy = declarations.policy
    spec = declarations.specs.get(event)
    if event == FAILURE and event not in declarations.described:
        traits = _HANDLER_FAILURE_TRAITS
    elif spec is not None:
        from heliograph.catalog.policy import restrict_event

        traits = _build_traits(restrict_event(spec, policy))
        if event not in declarations.described:
            inferred = _infer_traits(event)
            traits = replace(traits, severity=inferred.severity, units=inferred.units)
    elif event in policy.events:
        traits = _infer_traits(event)
    else:
        # Not cached, because the number of undeclared names is unbounded.
        traits = _infer_traits(event)
        return replace(traits, messages=False) if policy.withholds(event) else traits
    if spec is None or not spec.exports_sensitive:
        traits = replace(
            traits,
            hidden_measurements=traits.hidden_measurements | policy.hidden_measurements(event),
            hidden_metadata=traits.hidden_metadata | policy.hidden_metadata(event),
            messages=traits.messages and event not in policy.class_only,
        )
    declarations.traits[event] = traits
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


def _load_documents(catalog: CatalogLike) -> Sequence[Document]:
    from heliograph.catalog.find import load
    from heliograph.catalog.model import Document

    if isinstance(catalog, (str, os.PathLike)):
        return load(catalog).documents
    if isinstance(catalog, Iterable):
        return load(*catalog).documents
    return [catalog] if isinstance(catalog, Document) else catalog.documents
