# SPDX-License-Identifier: Apache-2.0
"""Redaction of received batches before `heliograph collect` prints them.

A value that only `collect` masks would reach a real collector in full. It is therefore marked, so
that neither a reader nor a script mistakes it for one that the sender has masked.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

from heliograph._secret_patterns.text import strip_colors
from heliograph._secret_patterns.urls import REDACTED
from heliograph.apps.collect._model import Batch, Log, Source, Value
from heliograph.catalog._mapping.log_body import is_derived_body
from heliograph.catalog._redaction.display_redactor import DisplayRedactor

UNMASKED: Final = "arrived unmasked"
MAX_UNMASKED_NAMES: Final = 100
# What heliograph and OpenTelemetry's instrumentations put in place of a secret. A sender may also
# keep the authentication scheme.
_MASK: Final = re.compile(f"(?:Bearer |Basic )?(?:{re.escape(REDACTED)}|REDACTED)")


def redact_batch(batch: Batch, redactor: DisplayRedactor, unmasked: set[str]) -> Batch:
    """Return a copy of a batch with the same redaction as on the live page.

    An attribute with a secret name keeps its name, so that the user sees that it was sent. The
    names of the marked values are added to `unmasked`, up to `MAX_UNMASKED_NAMES`.
    """
    sources: dict[int, Source] = {}

    def mark(name: str, original: Value, redacted: Value) -> Any:
        """Mark what redaction has masked, and put back the keys that it removed, at any depth."""
        if isinstance(original, dict) and isinstance(redacted, dict):
            return {key: mark(name, original[key], redacted.get(key, REDACTED)) for key in original}
        if isinstance(original, list) and isinstance(redacted, list):
            return list(map(partial(mark, name), original, redacted, strict=False))
        if not isinstance(redacted, str) or _was_masked(original, redacted):
            return redacted
        if len(unmasked) < MAX_UNMASKED_NAMES:
            unmasked.add(name)
        return f"[{UNMASKED}] {redacted}"

    def redact_text(name: str, text: str) -> Any:
        return mark(name, text, redactor.text(text))

    def redact_attributes(attributes: Mapping[str, Value]) -> dict[str, Value]:
        redacted = redactor.attributes(attributes)
        return {key: mark(key, attributes[key], redacted.get(key, REDACTED)) for key in attributes}

    def redact_items(items: Iterable[Any]) -> tuple[Any, ...]:
        return tuple(replace(item, attributes=redact_attributes(item.attributes)) for item in items)

    def redact_body(log: Log) -> Value:
        redacted = redactor.attributes({"body": log.body})["body"]
        if is_derived_body(log.body, log.event_name, log.attributes):
            # It would repeat the attributes, including those that only their key identifies.
            if _was_masked(log.body, redacted):
                return None
            redacted = REDACTED
        body: Value = mark("log body", log.body, redacted)
        return body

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
            name=redact_text("span name", span.name),
            status_message=redact_text("status message", span.status_message),
            events=redact_items(
                replace(event, name=redact_text("event name", event.name)) for event in span.events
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
            event_name=redact_text("event name", log.event_name),
            body=redact_body(log),
        )
        for log in batch.logs
    )
    return Batch(spans, metrics, logs)


def _was_masked(original: Value, redacted: str) -> bool:
    """Return whether a value arrived with nothing in it that its redacted form hides."""
    if original in (redacted, None, ""):
        return True
    if isinstance(original, list):
        return all(_was_masked(item, redacted) for item in original)
    if not isinstance(original, str):
        return False
    original = strip_colors(original)
    if not _MASK.search(original):
        return original == redacted
    # Redacting a mask again may also remove the punctuation around it.
    return _list_words(original) == _list_words(redacted)


def _list_words(text: str) -> list[str]:
    return re.findall(r"\w+", _MASK.sub(" ", text))
