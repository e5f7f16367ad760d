# SPDX-License-Identifier: Apache-2.0
"""Read and write functions that report a failure by returning `Error(reason)`."""

from __future__ import annotations

from typing import Any

import pytest

from heliograph import Error, Ok
from heliograph.modboss import (
    DeviceError,
    IllegalDataValueError,
    Schema,
    UnreachableError,
    aread,
    awrite,
    holding_register,
    read,
    write,
)
from heliograph.modboss.snapshot import dump
from heliograph.testing import capture
from tests.support.virtual_time import virtual_time


class Meter(Schema):
    power = holding_register(0, "uint16", mode="rw")
    energy = holding_register(1, "uint16", mode="rw")


def test_read_error_result_is_recorded_as_a_failed_attempt_and_retried() -> None:
    responses = iter([Error("timeout"), [7]])

    with capture("modboss.read_callback.stop") as events:
        assert read(Meter, "power", lambda *_: next(responses), max_attempts=2) == 7

    assert [event.metadata["result"] for event in events] == [Error("timeout"), Ok([7])]


def test_write_error_result_raises_device_error() -> None:
    with pytest.raises(DeviceError) as raised:
        write(Meter, {"power": 1}, lambda *_: Error("timeout"))

    assert raised.value.reason == "timeout"
    assert raised.value.not_written == ("power",)


@pytest.mark.parametrize(
    ("reasons", "unknown"),
    [
        (["timeout"], ("power",)),
        ([DeviceError("no response")], ("power",)),
        (["timeout", IllegalDataValueError(3, "write")], ("power",)),
        ([IllegalDataValueError(3, "write")], ()),
        ([UnreachableError("connection refused")], ()),
    ],
    ids=["reason", "error", "rejected retry", "rejection", "unsent"],
)
def test_failed_write_is_unknown_unless_its_errors_rule_that_out(
    reasons: list[object], unknown: tuple[str, ...]
) -> None:
    results = map(Error, reasons)

    with pytest.raises(DeviceError) as raised:
        write(Meter, {"power": 1}, lambda *_: next(results), max_attempts=len(reasons))

    assert raised.value.unknown == unknown
    assert next(results, None) is None


@virtual_time
async def test_async_error_result_raises_device_error() -> None:
    async def fail(*_: object) -> Error[str]:
        return Error("timeout")

    with pytest.raises(DeviceError, match="timeout"):
        await aread(Meter, "power", fail)
    with pytest.raises(DeviceError, match="timeout"):
        await awrite(Meter, {"power": 1}, fail)


def test_device_error_in_an_error_result_keeps_its_refusal() -> None:
    def read_only_power(_object_type: str, address: int, count: int) -> Any:
        if (address, count) == (0, 1):
            return [7]
        error = DeviceError("illegal_data_address")
        error.refusal = True
        return Error(error)

    assert read(Meter, "all", read_only_power, on_refusal="split") == {"power": 7}
    assert dump(Meter, read_only_power).refused == {"holding_register": (1,)}
