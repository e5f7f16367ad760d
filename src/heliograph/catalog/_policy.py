# SPDX-License-Identifier: Apache-2.0
"""Conversion between catalogs and the process-wide policy in `heliograph._core.policy`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from operator import is_
from typing import Any, Final

from heliograph._core.policy import Policy, declare_policy, record
from heliograph._secret_patterns.urls import HTTP_ROUTE, URL_ATTRIBUTES
from heliograph.catalog._deferred_documents import DeferredDocument
from heliograph.catalog._mapping.exported import attribute_type, unexported_keys
from heliograph.catalog._model import (
    OUTCOME_TYPES,
    STANDARD_METADATA,
    Document,
    EventSpec,
    FieldSpec,
    SpanSpec,
    Use,
)
from heliograph.catalog._redaction.credential_fields import is_public_credential


class _LastRegistration:
    """The catalogs that were registered last, followed by the policy that resulted."""

    objects: tuple[object, ...] = ()


_last: Final = _LastRegistration()
# The latest copy of each cached catalog, by name, with the declarations from the same cache file.
_cached: Final[dict[str, tuple[Document, Mapping[str, Any]]]] = {}


def remember_declarations(document: Document, declarations: Mapping[str, Any]) -> None:
    """Let `register` use a result of `declarations_of` that was cached with the catalog."""
    _cached[document.name] = document, declarations


def register(documents: Iterable[Document]) -> None:
    """Add catalogs to the process-wide policy."""
    documents = tuple(documents)
    # Each component of a bridge registers the same catalogs, which is slow and changes nothing.
    current = (*documents, record.policy)
    previous = _last.objects
    if len(current) == len(previous) and all(map(is_, current, previous, strict=False)):
        return
    for document in documents:
        declare_policy(find_declarations(document))
    _last.objects = (*documents, record.policy)


def find_declarations(document: Document) -> Mapping[str, Any]:
    """Return the result of `declarations_of`, from the catalog's cache file if it has one."""
    if isinstance(document, DeferredDocument):
        return document.declarations
    cached, declarations = _cached.get(document.name, (None, {}))
    return declarations if cached is document else declarations_of(document)


def declarations_of(document: Document, *, compact: bool = False) -> dict[str, Any]:
    """Return a catalog's argument for `declare_policy`, as plain data without empty entries.

    Args:
        document: The catalog.
        compact: Whether to keep a generated module short. This omits the public attributes in the
            catalog's own namespace, which other catalogs have no reason to mark as sensitive, and
            what `heliograph._core.module_policy` derives from an embedded catalog.
    """
    measurements: dict[str, list[str]] = {}
    metadata: dict[str, list[str]] = {}
    urls: dict[str, dict[str, str | None]] = {}
    public: dict[str, list[str]] = {}
    for name, event in document.events.items():
        span = document.spans.get(event.span or "")
        measurements[name], metadata[name] = _sensitive_keys(event, span.events if span else ())
        uses = [use for sibling in (span.events if span else [event]) for use in sibling.metadata]
        public[name] = sorted({use.key for use in uses if is_public_credential(use.field)})
        fields = [*event.context, *(use.field for use in event.metadata)]
        urls[name] = {field.key: field.attribute for field in fields if holds_url(field)}
    sensitive = [field for field in document.fields.values() if field.sensitive]
    declarations = {
        "events": list(document.events),
        "sensitive_measurements": _without_empty(measurements),
        "sensitive_metadata": _without_empty(metadata),
        "sensitive_context": sorted({field.key for field in sensitive if field.context}),
        "sensitive_attributes": sorted({field.attribute for field in sensitive if field.attribute}),
        "public_metadata": _without_empty(public),
        "public_context": [
            field.key
            for field in document.fields.values()
            if field.context and is_public_credential(field)
        ],
        "class_only": [name for name, event in document.events.items() if event.class_only],
        "url_metadata": _without_empty(urls),
        **_public_attributes(document, compact=compact),
        "expected": {
            name: list(span.expected) for name, span in document.spans.items() if span.expected
        },
    }
    if compact:
        return _without_empty(declarations)
    declarations["unexported_bindings"] = [
        field.key for field in document.fields.values() if field.context and field.attribute is None
    ]
    return _without_empty(declarations | _declared_keys(document))


def _declared_keys(document: Document) -> dict[str, Any]:
    """Return the declarations of the keys that each event may carry.

    A span's events share their keys, because they pass the same mappings on. Only the exception
    event has the keys that describe the exception.
    """
    # Lists keep the cache file reproducible, because the order of a set differs between runs.
    measurements: dict[str, list[str]] = {}
    metadata: dict[str, list[str]] = {}
    for name, event in document.events.items():
        span = document.spans.get(event.span or "")
        siblings = span.events if span else (event,)
        measurements[name] = [use.key for sibling in siblings for use in sibling.measurements]
        metadata[name] = [
            use.key
            for sibling in siblings
            for use in sibling.metadata
            if sibling.name == name or use.field.name not in STANDARD_METADATA
        ]
    return {"declared_measurements": measurements, "declared_metadata": metadata}


def unexported_fields_of(document: Document) -> dict[str, Any]:
    """Return the declarations of a catalog's fields with `attribute: none`.

    Only typed modules declare these, so that two bridges can use files that export different
    fields of the same events.
    """

    def keys_of(fields: Iterable[FieldSpec]) -> list[str]:
        return [
            field.key
            for field in fields
            if field.declines_attribute and field.type not in OUTCOME_TYPES
        ]

    measurements: dict[str, list[str]] = {}
    metadata: dict[str, list[str]] = {}
    for name, event in document.events.items():
        measurements[name] = keys_of(use.field for use in event.measurements)
        metadata[name] = keys_of(use.field for use in event.metadata)
    for span in document.spans.values():
        # A field of the stop event also reaches the exception event if the block raises.
        own_keys = {use.key for use in (*span.exception.measurements, *span.exception.metadata)}
        for keys in measurements, metadata:
            keys[span.exception.name] += [
                key for key in keys[span.stop.name] if key not in own_keys
            ]
    context = keys_of(field for field in document.fields.values() if field.context)
    declarations = {
        "unexported_measurements": _without_empty(measurements),
        "unexported_metadata": _without_empty(metadata),
        "unexported_context": _without_empty({document.name: context}),
    }
    return _without_empty(declarations)


def _public_attributes(document: Document, *, compact: bool) -> dict[str, Any]:
    """Return the declarations that map the keys of public fields to their attributes."""

    def by_key(fields: Iterable[FieldSpec]) -> dict[str, str]:
        return {
            field.key: field.attribute
            for field in fields
            if field.attribute is not None
            and attribute_type(field) is not None
            and not (compact and field.attribute.startswith(f"{document.name}."))
        }

    measurements: dict[str, dict[str, str]] = {}
    metadata: dict[str, dict[str, str]] = {}
    for name, event in document.events.items():
        measurements[name] = by_key(use.field for use in event.measurements)
        metadata[name] = by_key(use.field for use in event.metadata)
    context = by_key(field for field in document.fields.values() if field.context)
    return {
        "measurement_attributes": _without_empty(measurements),
        "metadata_attributes": _without_empty(metadata),
        "context_attributes": {key: [attribute] for key, attribute in context.items()},
    }


def holds_url(field: FieldSpec) -> bool:
    """Return whether a field holds a URL, or the route that identifies the secrets in one."""
    return field.attribute in URL_ATTRIBUTES or field.attribute == HTTP_ROUTE


def _sensitive_keys(event: EventSpec, siblings: Sequence[EventSpec]) -> tuple[list[str], list[str]]:
    """Return the keys of an event's sensitive measurements and metadata.

    A field that only the stop event declares also reaches the exception event if it is set before
    the block raises. An event therefore inherits the keys that it doesn't declare from `siblings`.
    """
    measurements, metadata = unexported_keys(event)
    declared = {use.key for use in event.metadata}
    for sibling in siblings:
        measurements |= {use.key for use in sibling.measurements if use.field.sensitive}
        metadata |= {
            use.key
            for use in sibling.metadata
            if use.field.sensitive
            and use.key not in declared
            and use.field.name not in STANDARD_METADATA
        }
    return sorted(measurements), sorted(metadata)


def _without_empty(entries: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in entries.items() if value}


def restrict_event(event: EventSpec, policy: Policy) -> EventSpec:
    """Return a declaration that exports none of the fields that the policy withholds."""
    if event.exports_sensitive:
        return event
    class_only = event.class_only or event.name in policy.class_only

    def restrict(use: Use, hidden_keys: frozenset[str], omitted_keys: frozenset[str]) -> Use:
        is_sensitive = (
            use.key in hidden_keys
            or use.field.attribute in policy.sensitive_attributes
            or (class_only and use.field.type == "exception")
            or (class_only and use.field.type == "stacktrace" and not event.keeps_frames)
        )
        if is_sensitive:
            return replace(use, field=replace(use.field, sensitive=True))
        if use.key in omitted_keys:
            return replace(use, field=replace(use.field, attribute=None))
        return use

    hidden_measurements = policy.hidden_measurements(event.name)
    hidden_metadata = policy.hidden_metadata(event.name)
    omitted_measurements = policy.omitted_measurements(event.name)
    omitted_metadata = policy.omitted_metadata(event.name)
    return replace(
        event,
        measurements=tuple(
            restrict(use, hidden_measurements, omitted_measurements) for use in event.measurements
        ),
        metadata=tuple(restrict(use, hidden_metadata, omitted_metadata) for use in event.metadata),
        class_only=class_only,
    )


def restrict_span(span: SpanSpec, policy: Policy) -> SpanSpec:
    """Apply `restrict_event` to the three events of a span."""
    start, stop, exception = (restrict_event(event, policy) for event in span.events)
    return replace(span, start=start, stop=stop, exception=exception)
