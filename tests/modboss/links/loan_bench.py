# SPDX-License-Identifier: Apache-2.0
"""A `Device` whose connection to a virtual server is lent, or is kept on the loop."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

import pytest

from heliograph.modboss import Device, Schema, coil, holding_register
from heliograph.modboss._links import loan, request_queue
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.testing import capture
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

both_paths = pytest.mark.parametrize("lends", [True, False], ids=["direct", "loop"])

TIMEOUT_S = 2 * WAIT_TIMEOUT_S
VALUES = {"a": 100, "b": 101, "c": 102, "d": 103}


class Bank(Schema):
    # These aren't read back, so a failed write takes only one request.
    a = holding_register(0, "uint16", mode="rw", gap_safe=False)
    b = holding_register(1, "uint16", mode="rw", gap_safe=False)
    c = holding_register(2, "uint16", mode="rw")
    d = holding_register(3, "uint16", mode="rw")
    relay = coil(0, mode="rw", gap_safe=False)


@dataclass
class Bench:
    device: Device[Bank]
    virtual: VirtualDevice
    server: VirtualServer

    def runs_in_caller(self) -> bool:
        with capture("modboss.response.received") as events:
            self.device.read("d")
        return events[0].thread == threading.get_ident()

    def warm_up(self) -> None:
        for _ in range(3):
            assert self.device.read("d") == VALUES["d"]

    def wait_for_request(self, earlier_requests: int) -> None:
        self.virtual.wait_for_requests(earlier_requests + 1)

    def wait_for_queue(self, length: int) -> None:
        """Wait until this many requests are in the loan's queue, and all but the first wait."""
        queue = self.device.link._loan._queue
        wait_until(lambda: sum(bool(attempt.wakeups) for attempt in list(queue)) == length - 1)


@contextmanager
def open_bench(over: Any = "tcp", *, lends: bool = True, **options: Any) -> Iterator[Bench]:
    virtual = VirtualDevice(Bank, VALUES)
    can_lend = request_queue.can_lend
    with (
        patch.object(request_queue, "can_lend", lambda: lends and can_lend()),
        VirtualServer(virtual, over=over) as server,
        Device(Bank, server.transport, retry=None, timeout=TIMEOUT_S, **options) as device,
    ):
        bench = Bench(device, virtual, server)
        bench.warm_up()
        yield bench


@contextmanager
def holding_the_turn(bench: Bench) -> Iterator[None]:
    """Pause a borrower after it has received a response, until the block exits."""
    framer = bench.device.link._client.frames
    decode = framer.decode
    is_paused = threading.Event()
    may_resume = threading.Event()

    def pause_once(*arguments: Any) -> Any:
        if not is_paused.is_set():
            is_paused.set()
            may_resume.wait()
        return decode(*arguments)

    with (
        patch.object(framer, "decode", pause_once),
        patch.object(loan, "_MAX_TURN_WAIT_S", WAIT_TIMEOUT_S),
        ThreadPoolExecutor(1) as pool,
    ):
        reading = pool.submit(bench.device.read, "d")
        try:
            assert is_paused.wait(WAIT_TIMEOUT_S)
            yield
        finally:
            may_resume.set()
        assert reading.result() == VALUES["d"]
