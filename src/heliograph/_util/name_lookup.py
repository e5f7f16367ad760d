# SPDX-License-Identifier: Apache-2.0
"""Asynchronous DNS resolution, with a dedicated thread for each lookup.

asyncio runs `getaddrinfo` in the small thread pool that also handles file I/O. An unresponsive DNS
server blocks a thread for half a minute, so a few such lookups would stall everything else.
"""

from __future__ import annotations

import os
import socket
from concurrent.futures import Future
from ipaddress import ip_address
from threading import Thread
from typing import Final, cast

from heliograph._util.async_waiting import signal

type AddressInfo = "list[tuple[int, int, int, str, tuple[str, int]]]"
"""The result of `socket.getaddrinfo`. IPv6 socket addresses have two additional integers."""
type _Query = "tuple[str, int | None, int, int]"

# The key includes the PID, because a forked child inherits this dict but not the threads.
_in_flight: Final[dict[tuple[int, _Query], Future[AddressInfo]]] = {}


async def addresses(
    host: str, port: int | None, kind: int = socket.SOCK_STREAM, family: int = socket.AF_UNSPEC
) -> AddressInfo:
    """Resolve a host like `socket.getaddrinfo`, from an asyncio or Trio task.

    Raises:
        OSError: The host can't be resolved.
    """
    query = (host, port, family, kind)
    try:
        ip_address(host)
    except ValueError:
        future = _start_lookup(query)
    else:
        return _getaddrinfo(query)  # doesn't block for an IP address
    wait, wake = signal()
    future.add_done_callback(lambda _: wake())
    await wait()
    return future.result()


def _start_lookup(query: _Query) -> Future[AddressInfo]:
    """Return the future result of a lookup. Concurrent identical queries share one thread."""
    key = (os.getpid(), query)
    new: Future[AddressInfo] = Future()
    future = _in_flight.setdefault(key, new)
    if future is new:
        # Use a daemon thread so that an unresponsive DNS server can't delay process exit.
        thread = Thread(
            target=_run_lookup, args=(key, new), name=f"look up {query[0]}", daemon=True
        )
        try:
            thread.start()
        except RuntimeError as error:
            del _in_flight[key]
            new.set_exception(OSError(f"{query[0]} could not be resolved: {error}"))
    return future


def _run_lookup(key: tuple[int, _Query], future: Future[AddressInfo]) -> None:
    try:
        future.set_result(_getaddrinfo(key[1]))
    except Exception as error:  # noqa: BLE001 - includes UnicodeError for invalid names
        future.set_exception(error)
    finally:
        del _in_flight[key]


def _getaddrinfo(query: _Query) -> AddressInfo:
    return cast("AddressInfo", socket.getaddrinfo(*query))
