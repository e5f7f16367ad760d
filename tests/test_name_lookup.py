# SPDX-License-Identifier: Apache-2.0
"""Names that are looked up while a name server is silent."""

from __future__ import annotations

import asyncio
import socket
from threading import Event

import anyio
import pytest

from heliograph._util import name_lookup
from heliograph._util.name_lookup import addresses
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until

LOCAL = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 502))]


@pytest.fixture
def silent(monkeypatch):
    """Let names of silent.example get no answer until the event is set; count who asks."""
    answered, asked = Event(), []

    def getaddrinfo(host, *_):
        asked.append(host)
        if host.endswith(".silent.example"):
            answered.wait(3 * WAIT_TIMEOUT_S)
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return LOCAL

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield answered, asked
    answered.set()


def test_silent_names_delay_no_other_name_and_no_work_in_threads(silent):
    answered, asked = silent

    async def main():
        names = [f"meter{n}.silent.example" for n in range(50)] * 2
        tasks = [asyncio.create_task(addresses(name, 502)) for name in names]
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            assert await addresses("meter.example", 502) == LOCAL
            assert await addresses("127.0.0.1", 502) == LOCAL
            assert await asyncio.to_thread(len, "disk") == 4
        await async_wait_until(lambda: len(asked) >= 52)
        assert len(asked) == 52  # one thread for each name, however many ask
        tasks.pop().cancel()  # an impatient caller
        answered.set()
        return await asyncio.gather(*tasks, return_exceptions=True)

    assert {str(each) for each in asyncio.run(main())} == {
        "[Errno -3] Temporary failure in name resolution"
    }


def test_a_name_is_looked_up_in_trio(silent):
    assert anyio.run(addresses, "meter.example", 502, backend="trio") == LOCAL


def test_a_system_without_threads_is_named(silent, monkeypatch):
    class Refused:
        def __init__(self, **_):
            pass

        def start(self):
            raise RuntimeError("can't start new thread")

    monkeypatch.setattr(name_lookup, "Thread", Refused)
    with pytest.raises(
        OSError, match=r"meter\.example could not be resolved: can't start new thread"
    ):
        asyncio.run(addresses("meter.example", 502))
