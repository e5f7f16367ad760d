# SPDX-License-Identifier: Apache-2.0
"""Admission control: peer and network allowlists, certificate names and connection limits."""

from __future__ import annotations

from collections import Counter
from typing import Final

from heliograph._util.hosts import split_address
from heliograph.partisan._transport.tls import Tls, certified_names
from heliograph.partisan.wire._messages import ClientHello, Message
lazy from heliograph.partisan._limits import Admission, Limits
lazy from heliograph.partisan._transport.link import Link

_MAX_MESSAGES_BEFORE_HELLO: Final = 64
"""How many control messages are buffered from a peer that has not identified itself."""


class AdmissionControl:
    """Decides which connections to admit, and counts the incoming ones."""

    def __init__(self, admission: Admission, limits: Limits, tls: Tls | None) -> None:
        self._admission = admission
        self._limits = limits
        self._bind_names = tls is not None and tls.bind_names
        self._accepted: Counter[str] = Counter()
        self._before_hello: dict[int, list[Message]] = {}
        # Whether a peer's name must be known before its messages are delivered.
        self.strict: bool = admission.peers is not None or self._bind_names

    def opened(self, link: Link) -> None:
        """Count an incoming connection, until `closed` is called.

        Raises:
            PermissionError: The allowed networks or a connection limit exclude it.
        """
        host = peer_host(link)
        self._accepted[host] += 1
        if not self._admission.admits_address(host):
            raise PermissionError("its address is not in Admission.networks")
        limits = self._limits
        if self._accepted.total() > limits.connections:
            raise PermissionError(f"the node has {limits.connections} already (Limits.connections)")
        if self._accepted[host] > limits.connections_per_address:
            raise PermissionError(
                f"that address has {limits.connections_per_address} already"
                " (Limits.connections_per_address)"
            )

    def closed(self, link: Link) -> None:
        """Stop counting an incoming connection."""
        host = peer_host(link)
        self._accepted[host] -= 1
        if not self._accepted[host]:
            del self._accepted[host]
        self._before_hello.pop(link.number, None)

    def filter_admitted(self, link: Link, messages: tuple[Message, ...]) -> tuple[Message, ...]:
        """Filter the control messages of a peer that has not been identified yet.

        If admission depends on the name, messages are buffered until the peer's hello arrives.

        Raises:
            PermissionError: The name in the hello is not allowed.
        """
        if self.strict:
            waiting = self._before_hello.setdefault(link.number, [])
            waiting += messages[: _MAX_MESSAGES_BEFORE_HELLO - len(waiting)]
            if not any(type(message) is ClientHello for message in waiting):
                return ()
            messages = tuple(self._before_hello.pop(link.number))
        for message in messages:
            if type(message) is ClientHello and not self.allows_name(link, message.node):
                link.peer, link.channel = str(message.node), str(message.channel)
                self.check_listed(message.node)
                raise PermissionError(f"its credentials are not for the name {message.node}")
        return messages

    def check_listed(self, peer: str) -> None:
        """Raise `PermissionError` unless the allowlist has the peer."""
        if not self._admission.admits_peer(peer):
            raise PermissionError(f"{peer} is not listed in Admission.peers")

    def allows_name(self, link: Link, peer: str) -> bool:
        """Return whether the allowlist and the link's credentials permit this node name."""
        if not self._admission.admits_peer(peer) or link.authenticated_name not in {None, peer}:
            return False
        if not self._bind_names:
            return True
        return peer in certified_names(link.transport.get_extra_info("peercert"))


def peer_host(link: Link) -> str:
    """Return the IP address of a link's peer."""
    host, _ = split_address(link.peer_addr)
    return host
