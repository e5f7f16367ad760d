# SPDX-License-Identifier: Apache-2.0
"""Finds the addresses of hosts, each name in a thread of its own.

asyncio has a few threads for all names and all work with files. A name server that does not answer
occupies one for half a minute, so that some such names would hold up everything else.
"""

from __future__ import annotations

import os
import socket
from concurrent.futures import Future
from ipaddress import ip_address
from threading import Thread
from typing import Final, TypeAlias, cast

from heliograph._util.async_waiting import signal

Found: TypeAlias = "list[tuple[int, int, int, str, tuple[str, int]]]"
"""What `socket.getaddrinfo` returns; an IPv6 address has two more numbers at its end."""
_Asked: TypeAlias = "tuple[str, int | None, int, int]"

# The child of a fork has the questions of its parent, but not the threads that answer them.
_under_way: Final[dict[tuple[int, _Asked], Future[Found]]] = {}


async def addresses(
    host: str, port: int | None, kind: int = socket.SOCK_STREAM, family: int = socket.AF_UNSPEC
) -> Found:
    """Return what `socket.getaddrinfo` does, in a task of asyncio or trio.

    Raises:
        OSError: The host has no address, or no name server answers.
    """
    asked = (host, port, family, kind)
    try:
        ip_address(host)
    except ValueError:
        answer = _answer(asked)
    else:
        return _ask(asked)  # which needs no name server
    wait, wake = signal()
    answer.add_done_callback(lambda _: wake())
    await wait()
    return answer.result()


def _answer(asked: _Asked) -> Future[Found]:
    """Give the answer to come. All that ask for one name wait for one thread."""
    key = (os.getpid(), asked)
    new: Future[Found] = Future()
    answer = _under_way.setdefault(key, new)
    if answer is new:
        # A daemon, so that the end of a program does not wait for a name server.
        thread = Thread(target=_look_up, args=(key, new), name=f"look up {asked[0]}", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            del _under_way[key]
            new.set_exception(OSError(f"{asked[0]} can't be looked up: {error}"))
    return answer


def _look_up(key: tuple[int, _Asked], answer: Future[Found]) -> None:
    try:
        answer.set_result(_ask(key[1]))
    except Exception as error:  # noqa: BLE001 - a name that can't be encoded is a UnicodeError
        answer.set_exception(error)
    finally:
        del _under_way[key]


def _ask(asked: _Asked) -> Found:
    return cast("Found", socket.getaddrinfo(*asked))
