# SPDX-License-Identifier: Apache-2.0
"""Export context-bound fields as attributes of spans and log records.

A field that a catalog declares as a context field gets the declared attribute name and type. Other
fields keep the name they were bound with. `heliograph.catalog._redaction.bound_rules` decides
which fields are omitted or redacted.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from opentelemetry.attributes import BoundedAttributes
from opentelemetry.trace import SpanContext, SpanKind

from heliograph import EMPTY
from heliograph._core.context import bound
from heliograph._core.policy import Policy, record
from heliograph.catalog import Catalog
from heliograph.catalog._mapping.exported import Attribute, attribute_type
from heliograph.catalog._model import Document
from heliograph.catalog._redaction.bound_rules import BoundRules, RuleCache
from heliograph.catalog._redaction.lazy_values import INERT_TYPES, is_reading, read_guarded
from heliograph.otel._recording.attributes import (
    AttributeLimits,
    Attributes,
    WithheldError,
    convert_undeclared,
    converter,
    mark_truncated,
    merge_attributes,
)
from heliograph.otel._recording.exceptions import encodable
from heliograph.otel._recording.handled_request import HandledRequest, find_innermost_request
from heliograph.otel._recording.omitted_values import OmittedValues, problem_of

_ENTRY_SPAN_KINDS: Final = (SpanKind.SERVER, SpanKind.CONSUMER)  # an enum is slow to hash
_HTTP_METHOD_ATTRIBUTES: Final = frozenset({"http.request.method", "http.method"})


class BoundFields:
    """Merges bound fields into attributes. An event's or span's own attributes take precedence.

    Args:
        catalog: The field declarations. If a key is declared twice, the first declaration wins.
        limits: Size limits for attribute values.
        unfit: Collects the names of omitted values.
    """

    def __init__(
        self,
        catalog: Catalog,
        limits: AttributeLimits | None = None,
        unfit: OmittedValues | None = None,
    ) -> None:
        self._unfit = unfit or OmittedValues()
        self._limits = limits or AttributeLimits()
        self._rules = RuleCache(catalog.documents)
        # Cache the last conversion, because a request's events share their fields. The cache is a
        # single tuple so that threads replace it atomically.
        self._cache: tuple[Mapping[str, Any], Policy | None, Attributes] = (EMPTY, None, {})

    def declare(self, *documents: Document) -> None:
        """Apply the field declarations of more catalogs."""
        self._rules.declare(*documents)
        self._cache = (EMPTY, None, {})

    def add(
        self,
        attributes: Attributes,
        metadata: Mapping[str, Any] = EMPTY,
        before: Mapping[str, Any] = EMPTY,
        *,
        event: str = "",
        left_behind: bool = False,
        of_request: Mapping[str, Any] = EMPTY,
    ) -> Attributes:
        """Return `attributes` merged with the attributes of the bound fields.

        Args:
            attributes: The event's or span's own attributes.
            metadata: The event's metadata, whose keys shadow bound fields.
            before: The fields that were bound when the span started.
            event: The event's name. Binding one of its sensitive keys doesn't export it.
            left_behind: Whether the span is ending in another context, whose fields don't apply.
            of_request: The fields that were bound during the request that the span represents.
        """
        fields = before if left_behind else bound()
        if before and fields is not before:
            fields = {**before, **fields}
        if of_request:
            fields = {**fields, **of_request}
        if not fields:
            return attributes
        hidden = record.policy.hidden_metadata(event)
        if not fields.keys().isdisjoint(metadata) or (hidden and not hidden.isdisjoint(fields)):
            fields = {
                name: value
                for name, value in fields.items()
                if name not in metadata and name not in hidden
            }
        return merge_attributes(self._attributes(fields), attributes)

    def complete(self, span: Any) -> None:
        """Add the bound fields to a span created by a library, before it is exported."""
        existing = span._attributes
        before = getattr(span, "bound", EMPTY)
        extra = self.add({}, before=before, of_request=fields_of_request(span))
        if extra.keys() - existing.keys():
            merged = merge_attributes(extra, existing)
            completed = BoundedAttributes(attributes=merged, immutable=False)
            span._attributes = completed
            completed.dropped = getattr(existing, "dropped", 0)

    def _attributes(self, fields: Mapping[str, Any]) -> Attributes:
        cached_fields, policy, converted = self._cache
        if fields is not cached_fields or policy is not record.policy:
            policy = record.policy
            if is_reading():
                inert = {name: fields[name] for name in fields if type(fields[name]) in INERT_TYPES}
                return self._convert(inert)
            converted = read_guarded(self._convert, fields)
            self._cache = (fields, policy, converted)
        return converted

    def _convert(self, fields: Mapping[str, Any]) -> Attributes:
        attributes: Attributes = {}
        rules = self._rules.current()
        for name, value in rules.visible(fields).items():
            self._convert_field(attributes, name, value, rules)
        return attributes

    def _convert_field(
        self, attributes: Attributes, name: str, value: object, rules: BoundRules
    ) -> None:
        field = rules.declared.get(name)
        try:
            if field is None:
                attribute = encodable(name)
                if rules.is_declared(name):  # by a catalog that isn't exported
                    if rules.masks_credential(name, value):
                        return
                elif rules.redactor.hides(attribute, value):
                    self._unfit.note_secret(attribute)
                    return
                attributes[attribute], truncated = convert_undeclared(
                    value, self._limits, rules.redactor
                )
            elif field.attribute is not None and (kind := attribute_type(field)) is not None:
                attribute = field.attribute
                convert = converter(Attribute(attribute, kind, "recommended", field))
                attributes[attribute], truncated = convert(value, self._limits)
            else:
                return
            if truncated:
                mark_truncated(attributes, attribute)
        except WithheldError:
            return
        except Exception:  # noqa: BLE001 - the value's methods can raise anything
            if field is not None:
                self._unfit.note(f"bound field {name}", problem_of(value, field.type))


def is_request(
    kind: SpanKind, parent: SpanContext | None, attributes: Mapping[str, Any] | None = None
) -> bool:
    """Return whether a span represents an incoming request or message.

    Instrumentations mark a request as internal if the application sent it to itself within a span.
    A mounted application's span is internal too, but it only continues the current request.
    """
    if kind in _ENTRY_SPAN_KINDS or (parent is not None and parent.is_remote):
        return True
    if kind is not SpanKind.INTERNAL or _HTTP_METHOD_ATTRIBUTES.isdisjoint(attributes or EMPTY):
        return False
    current = find_innermost_request()
    return current is None or not current.is_in_mount


def fields_of_request(span: Any) -> Mapping[str, Any]:
    """Return the fields bound during the request or message that a span represents, if any.

    A span that covers a batch of messages gets none of their fields.
    """
    request: HandledRequest | None = getattr(span, "request", None)
    fields = EMPTY if request is None else request.bound()
    if fields and (len(span.links) > 1 or "messaging.batch.message_count" in span.attributes):
        return EMPTY
    return fields
