# SPDX-License-Identifier: Apache-2.0
"""Detects the workers of an unknown server by the TCP port that they share. This needs Linux."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

# The columns of /proc/net/tcp, and its codes for two states.
_LOCAL_ADDRESS_COLUMN: Final = 1
_STATE_COLUMN: Final = 3
_INODE_COLUMN: Final = 9
_ESTABLISHED: Final = "01"
_LISTENING: Final = "0A"


class _Socket(NamedTuple):
    address: str
    state: str

    @property
    def port(self) -> str:
        return self.address.rpartition(":")[2]


def count_port_sharers() -> int:
    """Return how many sibling processes, including this one, could have received its requests.

    A forked process also has the listening sockets that it has only inherited, so a port counts if
    this process has a connection on it. With connections on several ports, the least shared counts,
    because the current request may have arrived there.
    """
    siblings = [_list_descriptors(pid) for pid in _find_siblings()]
    if not siblings:
        return 1
    sockets = _read_tcp_sockets()
    descriptors = _list_descriptors(os.getpid()) & sockets.keys()
    connections = [sockets[name] for name in descriptors.difference(*siblings)]
    active_ports = {socket.port for socket in connections if socket.state == _ESTABLISHED}
    sibling_sockets = [{sockets[name] for name in names & sockets.keys()} for names in siblings]
    counts = [
        1 + sum(socket in others for others in sibling_sockets)
        for socket in {sockets[name] for name in descriptors}
        if socket.state == _LISTENING and socket.port in active_ports
    ]
    return min(counts, default=1)


def _find_siblings() -> list[int]:
    """Return the parent's other children that run the same executable."""
    siblings = []
    with suppress(OSError):
        for thread in Path(f"/proc/{os.getppid()}/task").iterdir():
            for pid in map(int, (thread / "children").read_text().split()):
                with suppress(OSError):  # it has exited, or belongs to another user
                    if pid != os.getpid() and Path(f"/proc/{pid}/exe").samefile("/proc/self/exe"):
                        siblings.append(pid)
    return siblings


def _list_descriptors(pid: int) -> set[str]:
    """Return the targets of a process's file descriptors, such as `socket:[1234]`."""
    targets = set()
    with suppress(OSError):
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):  # it has been closed
                targets.add(str(descriptor.readlink()))
    return targets


def _read_tcp_sockets() -> dict[str, _Socket]:
    """Return the TCP sockets by the target of their file descriptors."""
    sockets = {}
    for table in ("tcp", "tcp6"):
        with suppress(OSError):  # IPv6 may be disabled
            for line in Path("/proc/net", table).read_text().splitlines()[1:]:
                columns = line.split()
                socket = _Socket(columns[_LOCAL_ADDRESS_COLUMN], columns[_STATE_COLUMN])
                sockets[f"socket:[{columns[_INODE_COLUMN]}]"] = socket
    return sockets
