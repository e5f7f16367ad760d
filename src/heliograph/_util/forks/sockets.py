# SPDX-License-Identifier: Apache-2.0
"""Close heliograph's sockets in forked children.

A child such as a `ProcessPoolExecutor` worker would otherwise keep connections open after the
parent has closed them or died. A device that only accepts one connection would stay busy, peers
would consider a dead node alive, and a listening port could not be bound again.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from typing import Any, Final
from weakref import WeakKeyDictionary

_holders: Final[WeakKeyDictionary[Any, Callable[[Any], Iterable[int]]]] = WeakKeyDictionary()


def transport_descriptors(transport: Any) -> list[int]:  # pragma: no cover - only runs in the child
    """Return the file descriptor of an asyncio transport, if it has one."""
    socket = transport.get_extra_info("socket")
    return [] if socket is None else [socket.fileno()]


def close_in_children(
    holder: Any, get_descriptors: Callable[[Any], Iterable[int]] = transport_descriptors
) -> None:
    """Close the file descriptors of `holder` in every child that is forked while it is alive."""
    _holders[holder] = get_descriptors


def _close_in_child() -> None:  # pragma: no cover - coverage is not collected in the child
    descriptors = {
        descriptor
        for holder, get_descriptors in _holders.items()
        for descriptor in get_descriptors(holder)
    }
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in descriptors - {-1}:
        # Replace the descriptor instead of closing it. The socket object still has its number, and
        # would later close an unrelated file that reused it.
        os.dup2(null, descriptor, inheritable=False)
    os.close(null)


if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(after_in_child=_close_in_child)
