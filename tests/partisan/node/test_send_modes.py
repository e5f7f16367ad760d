# SPDX-License-Identifier: Apache-2.0
"""Names, tracing, compression and backpressure work alike in every mode of `send`."""

from __future__ import annotations

from enum import Enum, StrEnum

import anyio
import pytest

from heliograph import set_propagator
from heliograph.partisan import Channel, ProtocolConfig
from tests.partisan.node.support import RecordingPropagator
from tests.support.cluster import cluster
from tests.support.virtual_time import virtual_time
from tests.support.waiting import async_wait_until

each_mode = pytest.mark.parametrize(
    "mode",
    [{}, {"ack": True}, {"ack": True, "retransmission": False}, {"causal": "talk"}],
    ids=["plain", "retained", "unretained", "causal"],
)


@each_mode
@pytest.mark.parametrize(
    "name",
    [
        StrEnum("Name", {"SINK": "sink"}).SINK,
        Enum("Name", {"SINK": "sink"}, type=str).SINK,
        type("Name", (str,), {})("sink"),
    ],
    ids=["StrEnum", "str and Enum", "plain subclass"],
)
@virtual_time
async def test_str_subclass_addresses_the_inbox_named_by_its_value(name, mode):
    async with cluster("a", "b", causal_labels=["talk"]) as (a, b):
        for receiver in (a, b):
            inbox = receiver.register(name)
            await a.send(receiver.name, name, 1, **mode)
            with anyio.fail_after(1):
                assert await inbox.receive() == 1


@each_mode
@virtual_time
async def test_message_carries_the_trace_context(mode):
    propagator = RecordingPropagator()
    previous = set_propagator(propagator)
    try:
        async with cluster("a", "b", trace=True, causal_labels=["talk"]) as (a, b):
            inbox = b.register("sink")
            await a.send(b.name, "sink", 1, **mode)
            async with inbox.processing() as message:
                assert message == 1
    finally:
        set_propagator(previous)

    assert propagator.extracted == [{"traceparent": "00-word"}]


@each_mode
@virtual_time
async def test_message_is_compressed_if_its_channel_is(mode):
    channels = [Channel("packed", compression=True)]
    async with cluster("a", "b", channels=channels, causal_labels=["talk"]) as (a, b):
        inbox = b.register("sink")
        link = a._driver.routes.link_to(b.name, "packed")
        written_before = link._written

        await a.send(b.name, "sink", bytes(50_000), channel="packed", **mode)

        assert await inbox.receive() == bytes(50_000)
        assert 0 < link._written - written_before < 1000


@pytest.mark.medium
@virtual_time
async def test_blocked_senders_keep_their_turn_across_a_stall_warning():
    async with cluster("a", "b", protocol=ProtocolConfig()) as (a, b):
        inbox = b.register("sink", capacity=1)
        await async_wait_until(lambda: not a.try_send(b.name, "sink", bytes(100_000)))

        async with anyio.create_task_group() as tasks:
            for word in ("first", "second"):
                tasks.start_soon(a.send, b.name, "sink", word)
                await anyio.sleep(3)
            # Only the first sender has waited long enough for a warning.
            words = []
            while len(words) < 2:
                message = await inbox.receive()
                if isinstance(message, str):
                    words.append(message)

        assert words == ["first", "second"]
