# SPDX-License-Identifier: Apache-2.0
"""The `error.type` of results and exceptions."""

from __future__ import annotations

import asyncio
from enum import Enum, IntFlag

import pytest

from heliograph import Error, Ok
from heliograph.catalog import load_text
from heliograph.catalog._mapping.outcome import OTHER, error_fields, error_type, find_failure


class Fault(Enum):
    BUSY = 6


class Status(IntFlag):
    OVERHEATED = 1


class DeviceGoneError(Exception):
    pass


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (Ok(1), None),
        (17, None),
        (None, None),
        (Error("timeout"), "timeout"),
        (Error("illegal_address"), "illegal_address"),
        (Error("x" * 64), "x" * 64),
        (Error("x" * 65), OTHER),
        (Error("device 7 is gone"), OTHER),
        (Error(""), OTHER),
        (Error(404), OTHER),
        (Error(("timeout", 3)), "timeout"),
        (Error((("timeout", 3), "read")), "timeout"),
        (Error(("device 7 is gone", "timeout")), OTHER),
        (Error(()), OTHER),
        (Error(Fault.BUSY), "BUSY"),
        (Error(Status(8)), OTHER),
        (Error(TimeoutError("after 3 s")), "TimeoutError"),
        (ValueError("no"), "ValueError"),
        (KeyboardInterrupt(), "KeyboardInterrupt"),
        (asyncio.CancelledError(), "asyncio.exceptions.CancelledError"),
        (DeviceGoneError(), f"{__name__}.DeviceGoneError"),
    ],
)
def test_error_type_has_low_cardinality(value: object, expected: str | None) -> None:
    assert error_type(value) == expected


@pytest.mark.parametrize("reason", ["timeout", Fault.BUSY, 404])
def test_sensitive_error_only_reveals_an_exception_class(reason: object) -> None:
    assert error_type(Error(reason), sensitive=True) == OTHER
    assert error_type(Error(OSError()), sensitive=True) == "OSError"


def test_exception_that_ended_a_span_takes_precedence_over_exception_fields() -> None:
    document = load_text(
        "{catalog: shop, version: 1.0.0, brief: A shop,"
        " fields: {previous: {type: exception, brief: The previous error}},"
        " spans: {shop.retry: {brief: A retry, metadata: [previous]}}}"
    )
    metadata = {"previous": TimeoutError(), "reason": PermissionError()}

    failure = find_failure(metadata, error_fields(document.events["shop.retry.exception"]))

    assert failure is not None
    assert failure.error_type == "PermissionError"
