# SPDX-License-Identifier: Apache-2.0
"""Redaction of received batches before `heliograph collect` prints them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from heliograph._secret_patterns.urls import REDACTED
from heliograph.apps.collect._model import Batch, Log, Source, Value
from heliograph.catalog._mapping.log_body import is_derived_body
from heliograph.catalog._redaction.display_redactor import DisplayRedactor


def redact_batch(batch: Batch, redactor: DisplayRedactor) -> Batch:
    """Return a copy of a batch with the same redaction as on the live page.

    An attribute with a secret name keeps its name, so that the user sees that it was sent.
    """
    sources: dict[int, Source] = {}

    def redact_attributes(attributes: Mapping[str, Value]) -> dict[str, Value]:
        return _restore_keys(attributes, redactor.attributes(attributes))

    def redact_items(items: Iterable[Any]) -> tuple[Any, ...]:
        return tuple(replace(item, attributes=redact_attributes(item.attributes)) for item in items)

    def redact_body(log: Log) -> Value:
        if is_derived_body(log.body, log.event_name, log.attributes):
            return None
        return redact_attributes({"body": log.body})["body"]

    def source(original: Source) -> Source:
        if id(original) not in sources:
            sources[id(original)] = replace(
                original,
                resource=redact_attributes(original.resource),
                scope=replace(
                    original.scope, attributes=redact_attributes(original.scope.attributes)
                ),
            )
        return sources[id(original)]

    # Spans come first, because their routes identify the secrets in the paths that logs mention.
    spans = tuple(
        replace(
            span,
            source=source(span.source),
            attributes=redact_attributes(span.attributes),
            name=redactor.text(span.name),
            status_message=redactor.text(span.status_message),
            events=redact_items(
                replace(event, name=redactor.text(event.name)) for event in span.events
            ),
            links=redact_items(span.links),
        )
        for span in batch.spans
    )
    metrics = tuple(
        replace(metric, source=source(metric.source), points=redact_items(metric.points))
        for metric in batch.metrics
    )
    logs = tuple(
        replace(
            log,
            source=source(log.source),
            attributes=redact_attributes(log.attributes),
            event_name=redactor.text(log.event_name),
            body=redact_body(log),
        )
        for log in batch.logs
    )
    return Batch(spans, metrics, logs)


def _restore_keys(original: Mapping[str, Value], redacted: Mapping[str, Value]) -> dict[str, Value]:
    """Put back the keys that redaction removed, at any depth, with a placeholder as their value."""
    return {
        key: _restore_nested_keys(value, redacted.get(key, REDACTED))
        for key, value in original.items()
    }


def _restore_nested_keys(original: Value, redacted: Value) -> Value:
    if isinstance(original, dict) and isinstance(redacted, dict):
        return _restore_keys(original, redacted)
    if isinstance(original, list) and isinstance(redacted, list):
        return list(map(_restore_nested_keys, original, redacted, strict=False))
    return redacted
