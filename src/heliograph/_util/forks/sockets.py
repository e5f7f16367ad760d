# SPDX-License-Identifier: Apache-2.0
"""The children of a fork keep none of heliograph's sockets.

A child that kept them, such as a worker of `ProcessPoolExecutor`, would hold connections open after
its parent has closed them or was killed. A device that takes one connection would stay busy, the
other nodes of a cluster would go on to see a dead node as up, and nothing could listen at the
address again.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

_holders: Final[WeakKeyDictionary[Any, Callable[[Any], Iterable[int]]]] = WeakKeyDictionary()


def of_transport(transport: Any) -> list[int]:  # pragma: no cover - as `_let_go`, in a child
    """Return the file number of a transport of asyncio."""
    socket = transport.get_extra_info("socket")
    return [] if socket is None else [socket.fileno()]


def keep_from_children(
    holder: Any, file_numbers: Callable[[Any], Iterable[int]] = of_transport
) -> None:
    """Let the children of a fork keep none of the files of `holder`, as long as it lives."""
    _holders[holder] = file_numbers


def _let_go() -> None:  # pragma: no cover - a child reports no coverage
    numbers = {number for holder, found in _holders.items() for number in found(holder)}
    null = os.open(os.devnull, os.O_RDWR)
    for number in numbers - {-1}:
        # Not closed: Python's socket still has the number, and would close another file by it.
        os.dup2(null, number, inheritable=False)
    os.close(null)


if hasattr(os, "register_at_fork"):  # pragma: no branch - absent on Windows only
    os.register_at_fork(after_in_child=_let_go)
