# SPDX-License-Identifier: Apache-2.0
"""Decide whether an event reports a failure, and which `error.type` it has.

Spans, metrics and log events all use this module, so that they agree. The first of these that
applies is the failure:

1.  The exception that ended a span.
2.  A result that is an `Error` or an exception. On a point event, a field of type `exception`
    counts as a result. An `Error` under the key `result` is one whatever the catalog declares.
3.  A span's HTTP error status: 5xx, and also 4xx for a client, as the semantic conventions specify.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum
from typing import Any, Final, Literal, NamedTuple

from heliograph import Error, Ok
from heliograph._util.class_names import qualified_name
from heliograph.catalog._standard_names import RESPONSE_STATUS
lazy from heliograph.catalog._model import EventSpec

RESULT: Final = "result"
"""The metadata key under which an `Error` is always a failure."""

type ErrorFields = tuple[tuple[str, bool | Literal["data"]], ...]
"""The metadata keys that may hold a failure, each with whether its value is sensitive.

A key that is marked as `data` is only a failure if it holds an `Error`, whose reason is sensitive.
"""

type StatusFields = tuple[tuple[str, int], ...]
"""The metadata keys that hold an HTTP status, each with the lowest status that is an error."""

OTHER: Final = "_OTHER"
"""OpenTelemetry's fallback value for `error.type`."""

_ERROR_TYPE_PATTERN: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,63}")

_FAILING_TYPES: Final = {
    "point": {"result", "exception"},
    "start": {"result", "exception"},
    "stop": {"result"},
    "exception": {"result", "exception"},
}


class Failure(NamedTuple):
    """Why an operation failed."""

    error_type: str
    cause: object = None
    """The exception or the result, or None for an HTTP status or an unreadable reason."""
    sensitive: bool = False


def error_type(value: object, *, sensitive: bool = False) -> str | None:
    """Return the low-cardinality `error.type` of a result or exception.

    For an exception, this is its qualified class name, omitting the module for builtins. For an
    `Error`, it depends on the reason: the class name of an exception, the name of an enum member,
    or a string that is one word of at most 64 characters, such as `timeout` or `illegal_address`.
    A tuple such as `("exception", 2)` has the type of its first element, as in Erlang.
    Anything else is `_OTHER`, because every distinct sentence or number would create a new series.

    Args:
        value: An `Ok`, an `Error`, or an exception.
        sensitive: Whether only class names may be exported.

    Returns:
        The error type, or None unless `value` is an `Error` or an exception.
    """
    if isinstance(value, Error):
        value = value.reason
        while type(value) is tuple and value:
            value = value[0]
    elif not isinstance(value, BaseException):
        return None
    if isinstance(value, BaseException):
        return qualified_name(type(value))
    if sensitive:
        return OTHER
    if isinstance(value, Enum):
        return value.name or OTHER  # a flag without any named bit has no name
    if type(value) is str and _ERROR_TYPE_PATTERN.fullmatch(value):
        return value
    return OTHER


def error_fields(event: EventSpec) -> ErrorFields:
    """Return the results and exceptions that decide an event's outcome, in order of precedence."""
    uses = [use for use in event.metadata if use.field.type in _FAILING_TYPES[event.kind]]
    if event.kind == "exception":
        # `reason` ended the span. Other exception fields may hold, say, a previous attempt's error.
        uses.sort(key=lambda use: (use.key != "reason", use.field.type != "exception"))
    return tuple((use.key, use.field.sensitive) for use in uses)


def outcome_fields(event: EventSpec) -> ErrorFields:
    """Return `error_fields`, followed by the key `result` unless that is one of them.

    Its reason is sensitive, because only `type: result` allows exporting it. As without a catalog,
    a bare exception is a failure too, unless the catalog declares the key with another type.
    """
    fields = error_fields(event)
    if event.kind == "start" or RESULT in dict(fields):
        return fields
    is_data = any(use.key == RESULT for use in event.metadata)
    return (*fields, (RESULT, "data" if is_data else True))


def status_fields(event: EventSpec, span_kind: str) -> StatusFields:
    """Return an event's HTTP status fields, which only decide the outcome if it ends a span."""
    if event.kind not in {"stop", "exception"}:
        return ()
    return tuple(
        (use.key, min_error_status(span_kind))
        for use in event.metadata
        if use.field.attribute == RESPONSE_STATUS and not use.field.sensitive
    )


def min_error_status(span_kind: str) -> int:
    """Return the lowest HTTP status that is an error for a span of this kind."""
    return 400 if span_kind == "client" else 500


def find_failure(
    metadata: Mapping[str, Any], errors: ErrorFields, statuses: StatusFields = ()
) -> Failure | None:
    """Return the failure that an event's metadata reports, or None for a success."""
    for key, sensitive in errors:
        value = metadata.get(key)
        if value is None or type(value) is Ok or (sensitive == "data" and type(value) is not Error):
            continue
        try:
            name = error_type(value, sensitive=bool(sensitive))
        except Exception:  # noqa: BLE001 - the result or its reason is an unreadable lazy proxy
            name = OTHER if type(value) is Error else None
            value = None
        if name is not None:
            return Failure(name, value, bool(sensitive))
    for key, minimum in statuses:
        status = metadata.get(key)
        try:
            if isinstance(status, int) and status >= minimum:
                return Failure(f"{status:d}")  # the string form of an `HTTPStatus` may be its name
        except Exception:  # noqa: BLE001, S112 - an unreadable status is not a failure
            continue
    return None
