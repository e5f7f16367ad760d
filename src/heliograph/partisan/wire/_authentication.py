# SPDX-License-Identifier: Apache-2.0
"""Shared-key peer authentication, as in Partisan 6.4, without I/O.

The exchange precedes the handshake, and replaces the acceptor's hello. Its frames are not terms.
Each is `PAUTH1`, a type byte, and fields that have a 16-bit length prefix:

| type      | sender   | content                                                  |
| --------- | -------- | -------------------------------------------------------- |
| challenge | acceptor | a count byte, that many methods, name, nonce, flag byte  |
| response  | dialer   | the chosen method, name, nonce, proof, flag byte         |
| accepted  | acceptor | proof                                                    |
| rejected  | acceptor | nothing                                                  |

A proof is the HMAC-SHA256 of the prover's role and the rest of the exchange, so it can't be
replayed or reflected. The flag declares support for TLS channel binding. Python's `ssl` can't
export keying material, so this node never sets the flag and always uses the binding `none`.

A cluster that is introducing a secret also offers the method `anonymous`, whose proofs are empty.
Only a dialer without a secret chooses it, and this node never offers it.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Iterable
from typing import Final, NamedTuple

from heliograph.partisan.errors import AuthenticationError, WrongNodeError

MAGIC: Final = b"PAUTH1"
MAX_FRAME_BYTES: Final = 4_096
MIN_KEY_BYTES: Final = 16

_CHALLENGE: Final = MAGIC + b"\x01"
_RESPONSE: Final = MAGIC + b"\x02"
_ACCEPTED: Final = MAGIC + b"\x03"
REJECTED: Final = MAGIC + b"\x04"

# Both methods compute the same kind of proof. They only differ in how Erlang nodes store the keys.
_METHODS: Final = (b"gossip_keyring", b"hmac_secret")
_ANONYMOUS: Final = b"anonymous"
_NONCE_BYTES: Final = 32
_NO_BINDING_FLAG: Final = b"\x00"
_FLAGS: Final = (_NO_BINDING_FLAG, b"\x01")
_PROOF_LABEL: Final = b"partisan-peer-auth-v1"

_MALFORMED: Final = "it sent a malformed authentication frame"
_NOT_AUTHENTICATING: Final = (
    "it does not authenticate, but this node has a secret; give all nodes the same secret"
)
KEY_REQUIRED: Final = "it requires a secret; pass secret= or set HELIOGRAPH_CLUSTER_SECRET"
_WRONG_KEY: Final = "it has a different secret; give all nodes the same secret"
_UNSUPPORTED_BINDING: Final = (
    "the proofs don't match, and it allows TLS 1.3, whose channel binding Python doesn't support;"
    " limit that node to TLS 1.2"
)


class Keyring:
    """The keys of a cluster. The first one signs proofs, and all of them verify proofs."""

    __slots__ = ("_keys",)

    def __init__(self, keys: Iterable[bytes]) -> None:
        self._keys = tuple(keys)

    def __repr__(self) -> str:
        return "<Keyring ***>"

    def sign(self, data: bytes) -> bytes:
        """Return the proof for `data`."""
        return hmac.digest(self._keys[0], data, "sha256")

    def verify(self, data: bytes, proof: bytes) -> bool:
        """Return whether a proof is valid. The time taken doesn't reveal which key matched."""
        matches = [
            hmac.compare_digest(hmac.digest(key, data, "sha256"), proof) for key in self._keys
        ]
        return any(matches)


class _Party(NamedTuple):
    name: bytes
    nonce: bytes
    flag: bytes


class _Transcript(NamedTuple):
    """The parts of an exchange that both proofs cover."""

    method: bytes
    offered: tuple[bytes, ...]
    acceptor: _Party
    dialer: _Party

    def signed_by(self, role: bytes) -> bytes:
        acceptor, dialer = self.acceptor, self.dialer
        identities = (acceptor.name, acceptor.nonce, dialer.name, dialer.nonce)
        return b"".join((
            _PROOF_LABEL,
            _pack((role, self.method), width=4),
            len(self.offered).to_bytes(4),
            _pack((*self.offered, *identities, b"none", b""), width=4),
            acceptor.flag,
            dialer.flag,
        ))  # fmt: skip


class AcceptorExchange:
    """The exchange on an incoming connection, which starts by sending `challenge`.

    Attributes:
        challenge: The first frame.
        peer: The peer's name once it has authenticated, or else None.
    """

    def __init__(self, keyring: Keyring, node: str) -> None:
        self._keyring = keyring
        local = _new_party(node)
        self._local = local
        fields = _pack((*_METHODS, local.name, local.nonce))
        self.challenge: bytes = _CHALLENGE + bytes([len(_METHODS)]) + fields + local.flag
        self.peer: str | None = None

    def receive(self, frame: bytes) -> bytes:
        """Verify the response, and return the frame with this node's proof.

        Raises:
            AuthenticationError: The response is invalid. The caller sends `REJECTED`.
        """
        (method, name, nonce, proof), flag = _unpack(_body(frame, _RESPONSE), 4)
        dialer = _parse_party(name, nonce, flag)
        if method not in _METHODS:
            raise AuthenticationError(_NOT_AUTHENTICATING)
        transcript = _Transcript(method, _METHODS, self._local, dialer)
        if not self._keyring.verify(transcript.signed_by(b"client"), proof):
            raise _proof_mismatch_error(dialer)
        self.peer = name.decode(errors="replace")
        return _ACCEPTED + _pack([self._keyring.sign(transcript.signed_by(b"server"))])


class DialerExchange:
    """The exchange on an outgoing connection to the node `expected`.

    Without a keyring, it only succeeds if the peer offers the method `anonymous`.

    Attributes:
        peer: The peer's name once it has authenticated, or else None.
    """

    def __init__(self, keyring: Keyring | None, node: str, expected: str) -> None:
        self._keyring = keyring
        self._local = _new_party(node)
        self._expected = expected
        self._transcript: _Transcript | None = None
        self.peer: str | None = None

    def receive(self, frame: bytes) -> bytes | None:
        """Return the response to the challenge, or None after verifying the peer's proof.

        Raises:
            AuthenticationError: The frame is invalid, or the peer has rejected the response.
        """
        if self._transcript is None:
            return self._respond(frame)
        if frame == REJECTED and self._keyring is None:
            raise AuthenticationError(KEY_REQUIRED)
        if frame == REJECTED:
            raise _proof_mismatch_error(self._transcript.acceptor)
        (proof,), rest = _unpack(_body(frame, _ACCEPTED), 1)
        if rest:
            raise AuthenticationError(_MALFORMED)
        signed = self._transcript.signed_by(b"server")
        if self._keyring is not None and not self._keyring.verify(signed, proof):
            raise _proof_mismatch_error(self._transcript.acceptor)
        self.peer = self._expected
        return None

    def _respond(self, challenge: bytes) -> bytes:
        offered, acceptor = _parse_challenge(challenge)
        if acceptor.name != self._expected.encode():
            name = acceptor.name.decode(errors="replace")
            raise WrongNodeError(f"the node there is {name!r}, not {self._expected!r}")
        method = self._choose_method(offered)
        local = self._local
        self._transcript = _Transcript(method, offered, acceptor, local)
        proof = b""
        if self._keyring is not None:
            proof = self._keyring.sign(self._transcript.signed_by(b"client"))
        return _RESPONSE + _pack((method, local.name, local.nonce, proof)) + local.flag

    def _choose_method(self, offered: tuple[bytes, ...]) -> bytes:
        if self._keyring is None:
            if _ANONYMOUS not in offered:
                raise AuthenticationError(KEY_REQUIRED)
            return _ANONYMOUS
        for method in offered:
            if method in _METHODS:
                return method
        raise AuthenticationError(
            "it does not accept a shared secret; add hmac_secret to its peer_auth_methods"
        )


def _proof_mismatch_error(peer: _Party) -> AuthenticationError:
    """Build the error for an invalid proof, which only implies a wrong key without a binding."""
    uses_binding = peer.flag != _NO_BINDING_FLAG
    return AuthenticationError(_UNSUPPORTED_BINDING if uses_binding else _WRONG_KEY)


def challenger_name(frame: bytes) -> str:
    """Return the node name that a challenge claims, which is not authenticated yet.

    Raises:
        AuthenticationError: The frame is not a valid challenge.
    """
    return _parse_challenge(frame)[1].name.decode(errors="replace")


def _new_party(node: str) -> _Party:
    return _Party(node.encode(), secrets.token_bytes(_NONCE_BYTES), _NO_BINDING_FLAG)


def _parse_party(name: bytes, nonce: bytes, flag: bytes) -> _Party:
    if len(nonce) != _NONCE_BYTES or flag not in _FLAGS:
        raise AuthenticationError(_MALFORMED)
    return _Party(name, nonce, flag)


def _parse_challenge(frame: bytes) -> tuple[tuple[bytes, ...], _Party]:
    """Return the offered methods and the acceptor."""
    body = _body(frame, _CHALLENGE)
    (*offered, name, nonce), flag = _unpack(body[1:], int.from_bytes(body[:1]) + 2)
    return tuple(offered), _parse_party(name, nonce, flag)


def _body(frame: bytes, header: bytes) -> bytes:
    """Return what follows the header, which must be the expected one."""
    if not frame.startswith(header):
        raise AuthenticationError(_MALFORMED if frame.startswith(MAGIC) else _NOT_AUTHENTICATING)
    return frame[len(header) :]


def _pack(fields: Iterable[bytes], width: int = 2) -> bytes:
    return b"".join(len(field).to_bytes(width) + field for field in fields)


def _unpack(data: bytes, count: int) -> tuple[list[bytes], bytes]:
    """Return the first `count` fields and the remaining bytes."""
    fields = []
    for _ in range(count):
        end = 2 + int.from_bytes(data[:2])
        if end > len(data):
            raise AuthenticationError(_MALFORMED)
        fields.append(data[2:end])
        data = data[end:]
    return fields, data
