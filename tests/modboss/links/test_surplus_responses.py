# SPDX-License-Identifier: Apache-2.0
"""A link logs and counts a repeated response that has no transaction ID to identify it."""

from __future__ import annotations

import asyncio

import pytest

from heliograph.modboss import Link, ReplyTimeoutError, RtuOverTcp, Tcp
from heliograph.testing import Captured, capture
from tests.modboss.links.support import FakeBusDevice, mbap_frame, raw_server, rtu_frame
from tests.support.virtual_time import virtual_time

HOLDING = "holding_register"
ONE_REGISTER = bytes.fromhex("03 02 0007")
TWO_REGISTERS = bytes.fromhex("03 04 0008 0009")


def failures(events: Captured) -> list[tuple[int, str]]:
    return [(event.metadata["unit_id"], event.metadata["result"].reason) for event in events]


@virtual_time(timeout=2 * 3600)
async def test_repeats_on_an_idle_link_are_all_counted_and_logged_hourly(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with capture("modboss.request.failed") as events:
        async with (
            raw_server(lambda _: 2 * [rtu_frame(ONE_REGISTER)]) as port,
            Link(RtuOverTcp("127.0.0.1", port)) as link,
        ):
            for _ in range(3):
                assert await link.unit().read(HOLDING, 1, 1) == [7]
                await asyncio.sleep(2000)

    assert failures(events) == 3 * [(1, "desync")]
    assert caplog.text.count("more responses than requests") == 2


@virtual_time
async def test_repeat_before_a_response_of_another_size_is_counted() -> None:
    with capture("modboss.request.failed") as events:
        async with (
            raw_server(
                lambda _: [rtu_frame(ONE_REGISTER)],
                lambda _: [rtu_frame(ONE_REGISTER), rtu_frame(TWO_REGISTERS)],
            ) as port,
            Link(RtuOverTcp("127.0.0.1", port)) as link,
        ):
            assert await link.unit().read(HOLDING, 1, 1) == [7]
            assert await link.unit().read(HOLDING, 2, 2) == [8, 9]

    assert failures(events) == [(1, "desync")]


@virtual_time
async def test_repeat_with_a_transaction_id_is_harmless() -> None:
    with capture("modboss.request.failed") as events:
        async with (
            raw_server(lambda request: 2 * [mbap_frame(request, ONE_REGISTER)]) as port,
            Link(Tcp("127.0.0.1", port)) as link,
        ):
            assert await link.unit().read(HOLDING, 1, 1) == [7]
            await asyncio.sleep(1)

    assert failures(events) == []


@virtual_time
async def test_late_response_is_not_surplus() -> None:
    with capture("modboss.request.failed") as events:
        async with FakeBusDevice("rtu", 0.1, 1.5).serve(1) as transport, Link(transport) as link:
            await link.unit().read(HOLDING, 1, 1)
            with pytest.raises(ReplyTimeoutError):
                await link.unit().read(HOLDING, 2, 1)
            await asyncio.sleep(5)

    assert failures(events) == [(1, "timeout")]
