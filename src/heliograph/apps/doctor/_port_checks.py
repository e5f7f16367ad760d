# SPDX-License-Identifier: Apache-2.0
"""Checks that the gateway can listen on all of its addresses at the same time."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Final

from heliograph._util.hosts import split_address
from heliograph.apps.doctor._findings import Finding, unchecked
from heliograph.apps.doctor._running_gateway import GatewayStatus
from heliograph.apps.gateway._cluster.fingerprints import Listener, list_listeners
from heliograph.erlang.errors import reason_of
lazy from heliograph.apps.gateway import GatewayConfig

_NO_SUCH_ADDRESS: Final = frozenset({errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT})


def check_ports(config: GatewayConfig, status: GatewayStatus) -> Iterator[Finding]:
    """Yield a finding for each listen address."""
    by_port: dict[int, list[Listener]] = {}
    for listener in list_listeners(config):
        _, port = split_address(listener.address)
        earlier = by_port.setdefault(port, [])
        conflict = _find_conflict(listener, earlier) if port else None  # 0 selects a free port
        earlier.append(listener)
        if conflict is None:
            yield _check_listener(listener, status)
        else:
            text = f"`{conflict.key}` and `{listener.key}` both use this port"
            yield Finding("port", listener.address, "failed", text, "choose another port for one")


def _find_conflict(listener: Listener, others: Sequence[Listener]) -> Listener | None:
    """Return another listener that can't be bound together with this one."""
    for other in others:
        if other.address == listener.address:
            return other
        # Different addresses may overlap too, as a wildcard or a host name does.
        both_are_free = _try_binding(other) is None and _try_binding(listener) is None
        if both_are_free and _try_binding(other, listener) is not None:
            return other
    return None


def _check_listener(listener: Listener, status: GatewayStatus) -> Finding:
    address = listener.address
    if status.runs_same_file and str(listener) in status.listeners:
        # If the gateway couldn't bind it, the failure that it reports replaces this finding.
        return Finding("port", address, "ok", "the running gateway listens there")
    error = _try_binding(listener)
    if error is None:
        return Finding("port", address, "ok", "is free")
    if error.errno == errno.EADDRINUSE:
        text = "is in use"
        if listener.key == "health" and status.file is not None:
            text = f"is in use by a gateway that runs {status.file}"
        fix = "this is expected if the gateway is running; otherwise choose another port"
        return unchecked("port", address, text, fix)
    if isinstance(error, PermissionError):
        fix = "choose a port above 1023, unless the gateway has more privileges than this user"
    else:
        fix = "use an address of this machine"
    return Finding("port", address, "failed", reason_of(error), fix)


def _try_binding(*listeners: Listener) -> OSError | None:
    """Bind these addresses together, release them, and return the error if that failed."""
    try:
        with ExitStack() as stack:
            for listener in listeners:
                _bind(listener, stack)
    except OSError as error:
        return error
    return None


def _bind(listener: Listener, stack: ExitStack) -> None:
    """Listen on every address of the listener's host, as the gateway does."""
    host, port = split_address(listener.address)
    dual_stack = host == "::" and listener.key in {"health", "page"} and socket.has_dualstack_ipv6()
    addresses = dict.fromkeys(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
    errors = []
    for family, _, _, _, address in addresses:
        try:
            server = socket.create_server(address, family=family, dualstack_ipv6=dual_stack)
        except OSError as error:
            if error.errno not in _NO_SUCH_ADDRESS:
                raise
            errors.append(error)  # `localhost` may resolve to ::1 even if IPv6 is disabled
        else:
            stack.enter_context(server)
    if len(errors) == len(addresses):
        raise errors[0]
