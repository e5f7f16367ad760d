# SPDX-License-Identifier: Apache-2.0
"""Parse a collector's responses, whose field numbers are the same for all signals."""

from __future__ import annotations

from typing import Final

from heliograph.otel._delivery.delivery_policy import ExportResult, ExportStatus
from heliograph.otel._delivery.protobuf import format_server_message
from heliograph.otel._delivery.protobuf_fields import read_fields

_PARTIAL_SUCCESS_FIELD: Final = 1
_REJECTED_COUNT_FIELD: Final = 1
_MESSAGE_FIELD: Final = 2
"""The field with the text, both in a partial success and in an error's `Status`."""
_INT64_LIMIT: Final = 2**63


def read_response(content: bytes) -> ExportResult:
    """Parse the response to an accepted batch, which may report a partial success."""
    try:
        partial = _read_field(content, _PARTIAL_SUCCESS_FIELD, default=b"")
        rejected = _read_field(partial, _REJECTED_COUNT_FIELD, default=0)
        text = format_server_message(read_message(partial))
    except ValueError as failure:
        raise ValueError("the response is not a valid OTLP message") from failure
    is_negative = rejected >= _INT64_LIMIT
    return ExportResult(ExportStatus.DELIVERED, text=text, rejected=0 if is_negative else rejected)


def read_message(content: bytes) -> str:
    """Return the text of an error response or a partial success, or raise `ValueError`."""
    return _read_field(content, _MESSAGE_FIELD, default=b"").decode()


def _read_field[T: (int, bytes)](content: bytes, number: int, default: T) -> T:
    """Return a field's last value. As in protobuf, a value of another type is skipped."""
    value = default
    for field in read_fields(content):
        if field.number == number and isinstance(field.value, type(default)):
            value = field.value
    return value
