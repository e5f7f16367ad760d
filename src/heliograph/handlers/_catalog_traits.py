# SPDX-License-Identifier: Apache-2.0
"""The facts that handlers need from a catalog: sensitive fields, severities and units."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal, NamedTuple

from heliograph import EMPTY
from heliograph._core import declared_catalogs
from heliograph._core.context import bound
from heliograph._core.handlers import FAILURE, FAILURE_PAYLOAD_KEYS
from heliograph._core.policy import Policy, record
from heliograph._core.spans import SPAN_CONTEXT
from heliograph.catalog._catalog import Catalog
from heliograph.catalog._find import (
    discover_catalogs,
    load,
    prepare_for_standalone_modules,
    with_embedded,
)
from heliograph.catalog._mapping.exported import REPORTS, class_only, unexported_keys
from heliograph.catalog._model import Document, EventSpec, Severity
from heliograph.catalog._policy import register
from heliograph.catalog._redaction.bound_rules import RuleCache
from heliograph.catalog._redaction.handler_redactor import HandlerRedactor
from heliograph.catalog._redaction.url_fields import redact_url_fields
from heliograph.handlers._undeclared_keys import DeclaredKeys, find_declared_keys

type _Name = str | os.PathLike[str]
type CatalogLike = Catalog | Document | _Name | Iterable[_Name]
"""A catalog, or the arguments of `heliograph.catalog.load`: one or more names or paths."""

_SPAN_UNITS: Final[Mapping[str, str]] = frozendict({"duration": "ns"})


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
    units: Mapping[str, str] = field(default_factory=dict)
    """The unit of each measurement, except the two timestamps."""
    declared_keys: DeclaredKeys | None = None
    """The only keys whose values may be shown, or None if any key's value may be."""


class PreparedEvent(NamedTuple):
    """An event's values, as a handler may write them.

    Attributes:
        originals: The metadata before its secrets were redacted, which must not be written. It
            shows which values are exceptions or results.
    """

    measurements: Mapping[str, Any]
    metadata: Mapping[str, Any]
    originals: Mapping[str, Any]


_UNDECLARED: Final = Traits(None, "point")
_UNDECLARED_SPAN_EVENTS: Final = {
    "start": Traits(None, "start"),
    "stop": Traits(None, "stop", units=_SPAN_UNITS),
    "exception": Traits("error", "exception", units=_SPAN_UNITS),
}
# A failing handler's event may be sensitive, even if heliograph's own catalog is not loaded.
_HANDLER_FAILURE_TRAITS: Final = Traits("error", "point", hidden_metadata=FAILURE_PAYLOAD_KEYS)
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
_TIMESTAMP_KEYS: Final = frozenset({"monotonic_time", "system_time"})
_STANDARD_MEASUREMENTS: Final = _TIMESTAMP_KEYS | {"duration"}


@dataclass(frozen=True, slots=True)
class _Snapshot:
    """A handler's view of the catalogs. It is replaced as a whole, so threads need no lock."""

    policy: Policy
    module_count: int
    """The number of modules that had declared their catalogs when `specs` was collected."""
    specs: Mapping[str, EventSpec]
    """The events whose severity and units apply."""
    traits: dict[str, Traits] = field(default_factory=dict)
    """A cache of the declared events' traits."""


class TraitResolver:
    """Looks up event traits in a catalog, and falls back to what the event's name implies.

    Severities and units come from `catalog` and from standalone modules. Redaction follows the
    process-wide policy, so it also covers the catalogs that become known later.

    Args:
        catalog: The handler's own catalogs.
        exported: Whether the handler's output may be exported, as a `logging` record may.
    """

    __slots__ = ("_documents", "_exported", "_failure_reports", "_fields", "_rules", "_snapshot")

    def __init__(self, catalog: CatalogLike | None = None, *, exported: bool = False) -> None:
        discover_catalogs()
        prepare_for_standalone_modules()
        self._documents: Sequence[Document] = () if catalog is None else _load_documents(catalog)
        register(self._documents)
        self._rules = RuleCache(self._documents)
        self._fields = HandlerRedactor(self._rules, exported=exported)
        self._exported = exported
        self._failure_reports: Mapping[str, str] = REPORTS
        self._snapshot: _Snapshot = _take_snapshot(*self._collect_specs())

    def _collect_specs(self) -> tuple[int, Mapping[str, EventSpec]]:
        """Return the number of declared modules, and the events whose severity and units apply."""
        embedded = list(declared_catalogs.declared.values())
        # Like the file that it stands in for, a typed module only affects redaction.
        standalone = [data for data in embedded if not declared_catalogs.is_typed(data)]
        modules = with_embedded((), standalone)
        register(modules)  # a module from heliograph 0.2.0 doesn't declare its URL fields
        specs: dict[str, EventSpec] = {}
        for document in reversed([*self._documents, *modules]):  # the first declaration wins
            specs.update(document.events)
        return len(embedded), specs

    def _current(self) -> _Snapshot:
        snapshot = self._snapshot
        # A standalone module declares its catalog before it emits its first event.
        if snapshot.module_count != len(declared_catalogs.declared):
            snapshot = self._snapshot = _take_snapshot(*self._collect_specs())
        elif snapshot.policy is not record.policy:
            snapshot = self._snapshot = _take_snapshot(snapshot.module_count, snapshot.specs)
        return snapshot

    def prepare(
        self,
        event: str,
        traits: Traits,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any] | None,
    ) -> PreparedEvent:
        """Add the bound fields to an event, and redact its values.

        The caller must omit the keys that `traits` hide.
        """
        if metadata is None:  # `execute` passes on whatever the application gives it
            metadata = EMPTY
        quoted = self._fields.quoted_values(event, measurements, metadata)
        measurements, metadata = self._apply_catalogs(event, traits, measurements, metadata)
        policy = record.policy
        return PreparedEvent(
            self._fields.redact(
                measurements,
                policy.declared_measurements.get(event, ()),
                traits.hidden_measurements,
            ),
            self._fields.redact(
                metadata,
                policy.declared_metadata.get(event, ()),
                traits.hidden_metadata,
                quoted,
                public=policy.public_metadata.get(event, ()),
                messages=traits.messages,
            ),
            metadata,
        )

    def _apply_catalogs(
        self,
        event: str,
        traits: Traits,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
    ) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
        """Add the bound fields, mask undeclared and nested sensitive keys, and redact URLs."""
        policy = record.policy
        if policy.withholds(event):
            return _standard_values(measurements, metadata)
        if traits.declared_keys is not None:
            measurements, metadata = traits.declared_keys.mask_others(measurements, metadata)
        # Most events only have scalars, and this test is much faster than searching them.
        if type(metadata) is not dict or not _SCALARS.issuperset(map(type, [*metadata.values()])):
            with suppress(Exception):  # a custom mapping can raise anything
                metadata = self._rules.current().mask_nested(
                    metadata,
                    traits.hidden_metadata,
                    exported=self._exported,
                    messages=traits.messages,
                )
        url_keys = policy.url_metadata.get(event, EMPTY)
        url_fields = [*url_keys.items()]
        if bound_fields := bound():
            rules = self._rules.current()
            metadata = _add_missing(metadata, rules.visible(bound_fields, exported=self._exported))
            if url_keys:  # the event may have the route of a bound URL, or the other way around
                url_fields += rules.url_fields(bound_fields)
        return measurements, _redact_urls(metadata, url_fields) if url_fields else metadata

    def redacted_traceback(self, exception: BaseException) -> str | None:
        """Return an exception's redacted traceback, or None if it has nothing to hide."""
        return self._fields.redacted_traceback(exception)

    def resolve(self, event: str, metadata: object = EMPTY) -> Traits:
        """Return an event's traits.

        A failure report names the event whose handler failed in its metadata. That event's catalog
        decides how much of the exception may be shown.
        """
        snapshot = self._current()
        traits = snapshot.traits.get(event) or _lookup(snapshot, event)
        if event in self._failure_reports and class_only(snapshot.specs, event, metadata):
            hidden = traits.hidden_metadata | {"stacktrace"}
            return replace(traits, hidden_metadata=hidden, messages=False)
        return traits


def _take_snapshot(module_count: int, specs: Mapping[str, EventSpec]) -> _Snapshot:
    return _Snapshot(record.policy, module_count, specs)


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


def _add_missing(metadata: Mapping[str, Any], fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return an event's metadata, followed by the fields that it doesn't already have."""
    with suppress(Exception):  # the handlers also print metadata that is not a readable mapping
        return {**metadata, **{name: fields[name] for name in fields if name not in metadata}}
    return metadata


def _redact_urls(
    metadata: Mapping[str, Any], url_fields: Sequence[tuple[str, str]]
) -> Mapping[str, Any]:
    with suppress(Exception):  # as above
        return redact_url_fields(metadata, url_fields)
    return metadata


def _lookup(snapshot: _Snapshot, event: str) -> Traits:
    policy = snapshot.policy
    spec = snapshot.specs.get(event)
    if spec is not None:
        traits = _build_traits(spec)
    elif event == FAILURE:
        traits = _HANDLER_FAILURE_TRAITS
    elif event in policy.events:
        traits = _infer_traits(event)
    else:
        # Not cached, because the number of undeclared names is unbounded.
        traits = _infer_traits(event)
        return replace(traits, messages=False) if policy.withholds(event) else traits
    if spec is None or not spec.exports_sensitive:
        # A call may pass a context field as metadata, unless the event means another by that key.
        context = policy.sensitive_context
        context -= policy.declared_metadata.get(event, context)
        traits = replace(
            traits,
            hidden_measurements=traits.hidden_measurements | policy.hidden_measurements(event),
            hidden_metadata=traits.hidden_metadata | policy.hidden_metadata(event) | context,
            messages=traits.messages and event not in policy.class_only,
            declared_keys=find_declared_keys(event, policy),
        )
    snapshot.traits[event] = traits
    return traits


def _infer_traits(event: str) -> Traits:
    return _UNDECLARED_SPAN_EVENTS.get(event.rpartition(".")[2], _UNDECLARED)


def _build_traits(spec: EventSpec) -> Traits:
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
    if isinstance(catalog, (str, os.PathLike)):
        return load(catalog).documents
    if isinstance(catalog, Iterable):
        return load(*catalog).documents
    return [catalog] if isinstance(catalog, Document) else catalog.documents
