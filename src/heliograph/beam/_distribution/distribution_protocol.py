# SPDX-License-Identifier: Apache-2.0
"""The Erlang distribution protocol, sans I/O: EPMD lookup, handshake and control messages.

The formats are specified in the Erlang/OTP documentation under "Distribution Protocol". This side
is a hidden node that rejects spawn requests, so the peer can't call functions on it.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Generator
from dataclasses import dataclass
from struct import Struct
from struct import error as StructError  # noqa: N812 - a class with a lowercase name
from typing import Final

from heliograph.beam.errors import RefusedError, UnreachableError
from heliograph.erlang import Atom, Pid, Reference, Term, decode_next, encode, frame
lazy from heliograph.beam._distribution.cookies import Cookie

__all__ = [
    "EPMD_PORT",
    "TICK",
    "NodeIdentity",
    "Operation",
    "control",
    "epmd_request",
    "handshake",
    "no_process",
    "node_port",
    "parse",
]

EPMD_PORT: Final = 4369
TICK: Final = b"\0\0\0\0"
"""An empty frame, which both sides send as a keepalive."""

# The capability flags that OTP 25 to 29 require, plus monitors by pid and by name, and a dynamic
# node name. The peer assigns that name and reuses it, so reconnecting doesn't create a new atom.
_CAPABILITY_FLAGS: Final = 0x6_0307_0FBC

_PASS_THROUGH: Final = 112
_PORT2_RESP: Final = 119

_name_header: Final = Struct(">cQIH")
_name_length: Final = Struct(">H")
_challenge_header: Final = Struct(">QIIH")
_u32: Final = Struct(">I")


class Operation:
    """The first element of each control message, named as in the specification."""

    LINK: Final = 1
    SEND: Final = 2
    EXIT: Final = 3
    REG_SEND: Final = 6
    SEND_TT: Final = 12
    MONITOR_P: Final = 19
    MONITOR_P_EXIT: Final = 21
    SPAWN_REQUEST: Final = 29
    SPAWN_REPLY: Final = 31
    UNLINK_ID: Final = 35
    UNLINK_ID_ACK: Final = 36


def epmd_request(name: str) -> bytes:
    """Build an EPMD port request. `name` is the part of the node name before the @."""
    raw = name.encode()
    return (1 + len(raw)).to_bytes(2) + b"z" + raw


def node_port(response: bytes) -> int | None:
    """Return the port in an EPMD response, or None if the node is not registered."""
    if len(response) < 4 or response[0] != _PORT2_RESP or response[1] != 0:
        return None
    return int.from_bytes(response[2:4])


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """The name and creation that the peer assigned to this side, and the peer's own name."""

    name: Atom
    creation: int
    peer: Atom

    @property
    def pid(self) -> Pid:
        """The pid of this side's only process."""
        return Pid(self.name, 1, 0, self.creation)

    def reference(self, number: int) -> Reference:
        """Create a reference that belongs to this side."""
        return Reference(self.name, self.creation, (number & 0x3FFFF, number >> 18, 0))


def handshake(host: str, cookie: Cookie, challenge: int) -> Generator[bytes, bytes, NodeIdentity]:
    """Run the client side of the handshake: yield packets to send, and receive the responses.

    An empty packet means that there is nothing to send before the next packet arrives.

    Args:
        host: This machine's hostname, from which the peer derives a node name.
        cookie: The shared secret.
        challenge: A random 32-bit number.

    Raises:
        RefusedError: The node rejected the connection or failed to prove that it has the cookie.
        UnreachableError: The node sent a malformed handshake.
    """
    raw = host.encode()
    try:
        status = yield _name_header.pack(b"N", _CAPABILITY_FLAGS, 0, len(raw)) + raw
        if not status.startswith(b"snamed:"):
            reason = status[1:65].decode("ascii", "replace")
            raise RefusedError(f"the node refused the connection: {reason!r}")
        (size,) = _name_length.unpack_from(status, 7)
        name = status[9 : 9 + size].decode()
        (creation,) = _u32.unpack_from(status, 9 + size)
        challenge_packet = yield b""
        if not challenge_packet.startswith(b"N"):
            raise UnreachableError("unsupported handshake: expected Erlang/OTP 25 to 29")
        _, peer_challenge, _, size = _challenge_header.unpack_from(challenge_packet, 1)
        peer = challenge_packet[19 : 19 + size].decode()
        response = yield b"r" + _u32.pack(challenge) + _digest(cookie, peer_challenge)
    except StructError, UnicodeDecodeError:
        raise UnreachableError("the node's handshake is malformed") from None
    if not hmac.compare_digest(response, b"a" + _digest(cookie, challenge)):
        raise RefusedError("the node failed the cookie challenge; it may be a different node")
    return NodeIdentity(Atom(name), creation, Atom(peer))


def _digest(cookie: Cookie, challenge: int) -> bytes:
    secret = cookie.reveal() + str(challenge).encode()
    return hashlib.md5(secret, usedforsecurity=False).digest()  # the protocol mandates MD5


def control(operation: tuple[Term, ...], message: Term = None) -> bytes:
    """Build a frame from a control message and an optional payload message."""
    tail = b"" if message is None else encode(message)
    return frame(bytes([_PASS_THROUGH]) + encode(operation) + tail)


def no_process(operation: tuple[Term, ...]) -> bytes | None:
    """Return the reply to a monitor, link, unlink or spawn request, or None for other messages.

    Without these replies, `net_adm:ping/1` would hang when it targets this side.
    """
    match operation:
        case (Operation.MONITOR_P, watcher, target, reference):
            return control((Operation.MONITOR_P_EXIT, target, watcher, reference, Atom("noproc")))
        case (Operation.LINK, linker, target):
            return control((Operation.EXIT, target, linker, Atom("noproc")))
        case (Operation.UNLINK_ID, number, unlinker, target):
            return control((Operation.UNLINK_ID_ACK, number, target, unlinker))
        case (Operation.SPAWN_REQUEST, request, caller, *_):
            return control((Operation.SPAWN_REPLY, request, caller, 0, Atom("notsup")))
        case _:
            return None


def parse(payload: bytes) -> tuple[tuple[Term, ...], Term]:
    """Split a frame into its control message and its payload message (None if it has none).

    Raises:
        DecodeError: A term can't be decoded.
        ValueError: The frame violates the protocol.
    """
    if payload[0] != _PASS_THROUGH:
        raise ValueError(f"a frame must start with byte {_PASS_THROUGH}, got {payload[0]}")
    operation, pos = decode_next(payload, 1)
    if not isinstance(operation, tuple) or not operation:
        raise ValueError("a control message must be a tuple")
    if operation[0] == Operation.SEND_TT:
        # A relay inherits the `seq_trace` token of any process whose events it forwards.
        operation = (Operation.SEND, *operation[1:3])
    return operation, decode_next(payload, pos)[0] if pos < len(payload) else None
