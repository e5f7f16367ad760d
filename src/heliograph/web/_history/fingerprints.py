# SPDX-License-Identifier: Apache-2.0
"""Fingerprints of failures, which are the same for every occurrence of one bug."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from heliograph.web._history.request_fields import is_request
from heliograph.web._history.summaries import MAX_FAILURE_LENGTH, format_exception
from heliograph.web._panels.stack_traces import failure_location, has_own_frames

_STACKTRACE: Final = "exception.stacktrace"
_NUMBER_OR_ID: Final = re.compile(r"\b[0-9a-f-]*\d[0-9a-f-]*\b", re.IGNORECASE)
_HTTP_ERROR_STATUS: Final = re.compile(r"[45]\d\d")


class Cause(NamedTuple):
    """Where an exception was raised.

    Attributes:
        fingerprint: The exception type and the innermost application function. It omits the
            message and the line number, which vary between occurrences and releases.
        location: The file, line and function, for display.
    """

    fingerprint: str
    location: str


def find_cause(spans: Iterable[Mapping[str, Any]], failure: str, *, until_ns: int) -> Cause | None:
    """Return the cause of a failure, or None if no span has a stack trace for it.

    Spans that end after `until_ns` are ignored. They can't have caused a failure at that time,
    although they may fail in the same way, like the other tasks of an `asyncio.gather`.
    """
    with_application_frames = []
    on_request_span = []
    # The latest comes first, because the application may have handled an identical earlier error.
    for span in sorted(spans, key=lambda span: span["start"] + span["took"], reverse=True):
        if span["start"] + span["took"] > until_ns:
            continue
        for event in reversed(span["events"]):
            attributes = event["attributes"]
            text = format_exception(attributes)
            if not text or text != failure:
                continue
            if has_own_frames(str(attributes.get(_STACKTRACE))):
                with_application_frames.append(attributes)
            elif is_request(span):
                on_request_span.append(attributes)
    # Without application frames, the innermost library frame of the request's exception is used.
    for attributes in with_application_frames + on_request_span:
        if cause := parse_cause(attributes):
            return cause
    return None


def parse_cause(attributes: Mapping[str, Any]) -> Cause | None:
    """Return the cause from the attributes of one exception, or None without a stack trace."""
    frame = failure_location(str(attributes.get(_STACKTRACE, "")))
    if frame is None:
        return None
    file, line, function = frame
    directory, slash, name = file.rpartition("/")
    directory = _NUMBER_OR_ID.sub("#", directory)  # it may contain a release number
    fingerprint = f"{attributes['exception.type']} in {function} ({directory}{slash}{name})"
    location = f"{file}:{line} in {function}"
    return Cause(fingerprint[:MAX_FAILURE_LENGTH], location[:MAX_FAILURE_LENGTH])


def describes_exception(failure: str, exception: str) -> bool:
    """Return whether a failure is the same as a "type: message" text, or just its type."""
    return failure in (exception, exception.partition(": ")[0])


def is_bare_status(failure: str) -> bool:
    """Return whether a failure is just an HTTP status code."""
    return _HTTP_ERROR_STATUS.fullmatch(failure) is not None


def mask_numbers(failure: str) -> str:
    """Mask the numbers and IDs in a failure. A bare HTTP status is kept, because 404 is not 503."""
    return failure if is_bare_status(failure) else _NUMBER_OR_ID.sub("#", failure)


def class_name(failure: str) -> str:
    """Return an exception's class without its module, which log records may omit."""
    return failure.partition(":")[0].rpartition(".")[2]
