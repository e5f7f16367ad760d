# SPDX-License-Identifier: Apache-2.0
"""DNS lookups while the name server is unresponsive."""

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
def fake_dns(monkeypatch):
    """Block lookups of *.unresponsive.example until the event is set, and record all queries."""
    release, queries = Event(), []

    def getaddrinfo(host, *_):
        queries.append(host)
        if host.endswith(".unresponsive.example"):
            release.wait(3 * WAIT_TIMEOUT_S)
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return LOCAL

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield release, queries
    release.set()


@pytest.mark.medium
def test_stalled_lookups_block_neither_other_lookups_nor_the_thread_pool(fake_dns):
    release, queries = fake_dns

    async def main():
        names = [f"meter{n}.unresponsive.example" for n in range(50)] * 2
        tasks = [asyncio.create_task(addresses(name, 502)) for name in names]
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            assert await addresses("meter.example", 502) == LOCAL
            assert await addresses("127.0.0.1", 502) == LOCAL
            assert await asyncio.to_thread(len, "disk") == 4
        await async_wait_until(lambda: len(queries) >= 52)
        assert len(queries) == 52  # concurrent lookups of a name share one query
        tasks.pop().cancel()  # must not affect the other caller that waits for this name
        release.set()
        return await asyncio.gather(*tasks, return_exceptions=True)

    assert {str(error) for error in asyncio.run(main())} == {
        "[Errno -3] Temporary failure in name resolution"
    }


def test_lookup_works_under_trio(fake_dns):
    assert anyio.run(addresses, "meter.example", 502, backend="trio") == LOCAL


def test_thread_limit_raises_os_error(fake_dns, monkeypatch):
    class UnstartableThread:
        def __init__(self, **_):
            pass

        def start(self):
            raise RuntimeError("can't start new thread")

    monkeypatch.setattr(name_lookup, "Thread", UnstartableThread)
    with pytest.raises(
        OSError, match=r"meter\.example could not be resolved: can't start new thread"
    ):
        asyncio.run(addresses("meter.example", 502))
