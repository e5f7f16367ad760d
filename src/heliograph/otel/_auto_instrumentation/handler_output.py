# SPDX-License-Identifier: Apache-2.0
"""A `logging` handler's version of a record, and the redaction of the fields in its body.

A formatter may print any field of a record, including those that heliograph omits from the
attributes, so their values are masked in the body.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from heliograph._plain import DICT_TYPES
from heliograph._redaction.url_redaction import REDACTED
from heliograph._redaction.values import (
    is_secret_field,
    redact_items,
    redact_printed_fields,
    redact_text,
)
from heliograph.catalog._redaction.bound_redaction import current_redactor
from heliograph.catalog._redaction.text_masking import escaped_forms, replace_text

if TYPE_CHECKING:
    from heliograph.otel._recording.sdk_names import LogRecord

# Deeper containers are only redacted as text.
_MAX_DEPTH: Final = 4


class HandlerOutput(NamedTuple):
    """A handler's version of a record.

    Attributes:
        record: The record that the handler has accepted.
        emitted: The result, or None if `stock_handler` emits to a provider other than heliograph's.
        bound_names: The record's attributes that are bound fields.
        stock_handler: The handler, unless it may change the body after formatting it.
        sensitive: The result of `sensitive_texts` in the thread that logged the record.
    """

    record: logging.LogRecord
    emitted: LogRecord | None
    bound_names: Sequence[str] = ()
    stock_handler: logging.Handler | None = None
    sensitive: Sequence[str] = ()

    def redacted_body(self, extra: Mapping[str, Any]) -> Any:
        """Return the handler's body, without the hidden values of the record's fields.

        Args:
            extra: The record's attributes other than the standard ones.
        """
        record = self.record
        handler = self.stock_handler
        logged = record.msg if isinstance(record.msg, DICT_TYPES) else {}
        if self.emitted is not None:
            body = self.emitted.body
        elif handler is not None and handler.formatter is not None:
            body = handler.format(record)
        else:
            body = record.getMessage()
        if logged and not record.args and body == str(logged):
            return logged  # its fields are redacted one by one
        if handler is not None and handler.formatter is not None:
            body = _format_with_masks(handler, record, str(body), extra)
        if isinstance(body, str):
            body = _mask_rendered_message(record, body)
            replacements = dict(_find_replacements([extra, logged]))
            for text in sorted(replacements, key=len, reverse=True):  # one may contain another
                body = replace_text(body, text, replacements[text])
        return body


def _is_hidden(name: str, value: object) -> bool:
    redactor = current_redactor()
    return name in redactor.values.keys or redactor.hides(name, value)


def _format_with_masks(
    handler: logging.Handler, record: logging.LogRecord, body: str, extra: Mapping[str, Any]
) -> str:
    """Format a record again with its hidden fields masked, which also covers shortened values."""
    masks = {key: REDACTED for key, value in extra.items() if _is_hidden(key, value)}
    if not masks:
        return body
    masked = copy(record)
    vars(masked).update(masks)
    with suppress(Exception):  # a format such as `%(pin)d` needs the real value
        return handler.format(masked)
    return body


def _mask_rendered_message(record: logging.LogRecord, body: str) -> str:
    """Mask the fields of a message that was already text when it reached the handler."""
    if not isinstance(record.msg, str) or not ("{" in record.msg or "_logger" in vars(record)):
        return body  # it is neither a printed dictionary nor structlog's
    masked = _mask_text(record.msg)
    if masked == record.msg:
        return body
    for form, masked_form in zip(escaped_forms(record.msg), escaped_forms(masked), strict=True):
        if form in body:
            return body.replace(form, masked_form)
    return _mask_text(body)  # the handler has changed it


def _mask_text(text: str) -> str:
    """Mask JSON by its keys, so that it stays valid, and anything else by the rules for text."""
    redactor = current_redactor().values
    if not redactor.finds_secrets:
        return redactor.text(text)
    names = redactor.keys
    try:
        parsed = json.loads(text)
        masked = _mask_json(parsed, names)
        return text if masked == parsed else json.dumps(masked, ensure_ascii=text.isascii())
    except ValueError, RecursionError:
        return redact_printed_fields(text, names)


def _mask_json(value: object, names: frozenset[str]) -> object:
    if isinstance(value, dict):
        return {
            redact_text(key): (
                REDACTED if key in names or is_secret_field(key, item) else _mask_json(item, names)
            )
            for key, item in value.items()
        }
    if isinstance(value, list):
        return redact_items(value, lambda item: _mask_json(item, names))
    return redact_printed_fields(value, names) if isinstance(value, str) else value


def _find_replacements(
    value: object, depth: int = 0, *, hidden: bool = False
) -> Iterator[tuple[str, str]]:
    """Yield the ways in which a formatter may print private values, each with its redacted form."""
    if isinstance(value, Mapping) and depth <= _MAX_DEPTH:
        for key, item in value.items():
            is_item_hidden = hidden or _is_hidden(str(key), item)
            yield from _find_replacements(item, depth + 1, hidden=is_item_hidden)
    elif isinstance(value, list | tuple | set | frozenset) and depth <= _MAX_DEPTH:
        for item in value:
            yield from _find_replacements(item, depth + 1, hidden=hidden)
    elif value is not None:
        for text in [value] if isinstance(value, str) else _printed_forms(value):
            redacted = REDACTED if hidden else current_redactor().values.text(text)
            if text and redacted != text:
                yield from zip(escaped_forms(text), escaped_forms(redacted), strict=True)


def _printed_forms(value: object) -> Iterator[str]:
    for convert in (str, repr):
        with suppress(Exception):  # a formatter can't have printed this form either
            yield convert(value)
