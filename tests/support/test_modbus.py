# SPDX-License-Identifier: Apache-2.0
"""The scripted Modbus device that other tests rely on."""

from __future__ import annotations

import time

import pytest

from heliograph.modboss import (
    CorruptReplyError,
    Device,
    DeviceBusyError,
    Link,
    ReplyTimeoutError,
    Schema,
    holding_register,
)
from heliograph.modboss.virtual import Delay, Garbage, Refuse, Silence
from heliograph.modboss.virtual._server import Over
from tests.support.modbus import TRANSPORTS, scripted_server
from tests.support.virtual_time import virtual_time


class Meter(Schema):
    power = holding_register(3, "int16")


@pytest.mark.parametrize("over", TRANSPORTS)
@virtual_time
async def test_responses_follow_the_script_on_virtual_time(over: Over) -> None:
    script = [None, (Delay(59), [42]), Refuse(6), Silence(), Garbage()]
    async with (
        scripted_server(*script, over=over, timeout=60) as server,
        Link(server.transport) as link,
    ):
        started_at = time.monotonic()
        assert await link.unit().read("holding_register", 3, 1) == [3]
        assert await link.unit().read("holding_register", 3, 1) == [42]
        for error in (DeviceBusyError, ReplyTimeoutError, CorruptReplyError):
            with pytest.raises(error):
                await link.unit().read("holding_register", 3, 1)
        assert await link.unit().read("holding_register", 3, 1) == [42]
        assert time.monotonic() - started_at == pytest.approx(59 + 60 + 60, abs=0.5)

    assert [request.address for request in server.device.requests] == [3] * 6


def test_named_values_are_served_from_a_thread() -> None:
    with (
        scripted_server(None, {"power": -2}, schema=Meter, values={"power": 1}) as server,
        Device(Meter, server.transport) as meter,
    ):
        assert [meter.read("power") for _ in range(3)] == [1, -2, -2]
