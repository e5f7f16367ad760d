# SPDX-License-Identifier: Apache-2.0
"""Framing, size validation and compression of application messages."""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from functools import lru_cache, partial
from struct import Struct
from typing import Final

from heliograph.erlang._encode import Options, require_decodable, write_term
from heliograph.erlang._limits import DEFAULT_LIMITS, Limits
from heliograph.partisan.errors import EncodeError
from heliograph.partisan.wire import Atom, Term, encode
from heliograph.partisan.wire import _refs as refs
from heliograph.partisan.wire._messages import MANAGER, UNDEFINED, Causal, parse_payload

_u32: Final = Struct(">I").pack
_u32_into: Final = Struct(">I").pack_into
_LENGTH_BYTES: Final = 4
_SEQUENCE_NUMBER_BYTES: Final = 16
"""The size of an acknowledged message's number between heliograph nodes."""
_ENVELOPE_DEPTH: Final = 4
"""Maximum number of nesting levels that a frame's envelope adds around a message."""
_MAX_ENVELOPE_BYTES: Final = 2048
"""Space reserved for the envelope, including its names and numbers."""
_MESSAGE_LIMITS: Final = Limits(elements=DEFAULT_LIMITS.elements - _MAX_ENVELOPE_BYTES)
"""The receiver's limits, less the envelope. Each element takes at least a byte, so only large
messages other than binaries need their elements counted."""
_SAMPLE_NUMBER: Final = 0xB7 << 120
"""An arbitrary message number of the right length."""
_COMPRESSED_TAG: Final = ord("P")


def build_frame(*payload: bytes | memoryview) -> bytes:
    """Concatenate the parts of a payload and prepend the length prefix."""
    return b"".join((_u32(sum(map(len, payload))), *payload))


def encode_checked(message: Term, max_frame: int) -> bytes:
    """Encode a message in the External Term Format, validating it against the receiver's limits.

    Raises `EncodeError` otherwise, because the receiver would close the connection on every
    retransmission of an oversized message. `max_frame` is the frame size limit in bytes.
    """
    output = bytearray()
    write_term(message, output, _message_options(max_frame), _ENVELOPE_DEPTH)
    encoded = b"\x83" + output
    if len(encoded) + _MAX_ENVELOPE_BYTES > max_frame:
        raise _too_large(len(encoded), max_frame, reserved=_MAX_ENVELOPE_BYTES)
    if len(encoded) > _MESSAGE_LIMITS.elements and type(message) is not bytes:
        require_decodable(encoded, _MESSAGE_LIMITS)
    return encoded


def copy_checked(message: Term, max_frame: int) -> tuple[Term, int]:
    """Return a message to the local node as a peer would receive it, and its encoded size.

    Raises `EncodeError` if a peer couldn't receive it.
    """
    output = bytearray()
    write_term(message, output, _message_options(max_frame))
    if len(output) > max_frame:
        raise _too_large(len(output), max_frame)
    return require_decodable(b"\x83" + output), len(output)


def reject_envelope(message: Term) -> None:
    """Raise `EncodeError` for a message to an inbox that its receiver would unwrap.

    This doesn't apply to requests, replies, calls and broadcasts, whose values are nested.
    """
    match message:
        case tuple(("$partisan_padded" as tag, _, _)):
            pass
        case ("causal" as tag, *_) if isinstance(parse_payload(message), Causal):
            pass
        case _:
            return
    raise EncodeError(
        f"the receiver would unwrap this message, because it has the form of Partisan's '{tag}'"
        " envelope: nest it in a tuple, or use another first element"
    )


@lru_cache
def _message_options(max_frame: int) -> Options:
    return Options(
        checks_keys=True,
        max_bytes=_LENGTH_BYTES + max_frame,
        too_large=partial(_too_large, max_frame=max_frame),
    )


def _too_large(size: int, max_frame: int, *, reserved: int = 0) -> EncodeError:
    envelope = f", including {reserved} reserved for its envelope," if reserved else ""
    return EncodeError(
        f"a message of at least {size + reserved} bytes{envelope} is too large: the limit"
        f" is {max_frame} bytes (Limits.frame, on the sender and the receivers). Split it into"
        " smaller messages"
    )


def compress_payload(payload: bytes, level: int) -> bytes:
    """Compress a payload, unless that saves nothing or it is too large for peers to decompress."""
    if len(payload) > DEFAULT_LIMITS.inflated:
        return payload
    packed = zlib.compress(memoryview(payload)[1:], level)
    if len(packed) + 5 < len(payload) - 1:
        return b"\x83P" + _u32(len(payload) - 1) + packed
    return payload


def inflated_size(data: bytes, start: int, end: int) -> int:
    """Return the size that the valid payload `data[start:end]` has without compression."""
    if data[start + 1] == _COMPRESSED_TAG:
        return 1 + int.from_bytes(data[start + 2 : start + 6])
    return end - start


_FORWARD_PREFIX: Final = b"\x83h\x03w\x0fforward_message"
_PLAIN_FRAME_START: Final = _u32(0) + _FORWARD_PREFIX  # the length is filled in last
_ACKED_PREFIX: Final = b"\x83h\x05w\x0fforward_messagew"
"""Starts `{forward_message, Node, {undefined, [{Node, Number}]}, ...}`, up to the name's length."""
_NUMBER_OFFSET: Final = len(_ACKED_PREFIX + b"\0h\x02w\x09undefinedl\0\0\0\x01h\x02w\0")
"""The offset of `Number`, not counting the two names."""
_SMALL_INTEGER_TAGS: Final = b"ab"
_COMPRESSED_PREFIX: Final = b"\x83P"
_ZLIB_STREAM_OFFSET: Final = _LENGTH_BYTES + len(_COMPRESSED_PREFIX) + 4  # 4 for the inflated size
_PAYLOAD_START_BYTES: Final = 640  # enough for two node names
_CONTROL_DESTINATIONS: Final = tuple(
    encode(Atom(name))[1:]
    for name in (MANAGER, "partisan_plumtree_broadcast", "heliograph_detector", "heliograph_names")
)
"""Destinations of control messages, whose loss doesn't count because they are resent or stale."""


def payload_start(frame: bytes) -> bytes:
    """Return enough of an outgoing frame's payload to tell its type, decompressed if necessary."""
    if frame.startswith(_COMPRESSED_PREFIX, _LENGTH_BYTES):
        inflated = zlib.decompressobj().decompress(
            frame[_ZLIB_STREAM_OFFSET:], _PAYLOAD_START_BYTES
        )
        return b"\x83" + inflated
    return frame[_LENGTH_BYTES : _LENGTH_BYTES + _PAYLOAD_START_BYTES]


def is_lost_if_unsent(frame: bytes) -> bool:
    """Return whether a frame has an application message that will not be retransmitted."""
    payload = payload_start(frame)
    if payload.startswith(_ACKED_PREFIX):
        # Retained messages have 128-bit numbers, and those with `retransmission=False` small ones.
        name_length = payload[len(_ACKED_PREFIX)]
        return payload[_NUMBER_OFFSET + 2 * name_length] in _SMALL_INTEGER_TAGS
    is_control = payload.startswith(_CONTROL_DESTINATIONS, len(_FORWARD_PREFIX))
    return payload.startswith(_FORWARD_PREFIX) and not is_control


def count_lost_messages(frames: Iterable[bytes]) -> int:
    """Count the application messages in unsent frames that will not be retransmitted."""
    return sum(map(is_lost_if_unsent, frames))


def registered_name(target: Term) -> str | None:
    """Return the registered name that a destination refers to, or None if it isn't a name."""
    if isinstance(target, str):
        return target
    receiver = refs.target(target)
    return receiver.id if receiver is not None and receiver.kind == "name" else None


@lru_cache(maxsize=4096)
def _encode_target(target: str | refs.Target) -> bytes:
    """Encode a destination, without the version byte."""
    term = Atom(target) if isinstance(target, str) else target.term()
    return encode(term)[1:]


class Framing:
    """Encodes the outgoing application messages of one node."""

    def __init__(self, node: Atom, max_frame: int) -> None:
        self._max_frame = max_frame
        self._options = _message_options(max_frame)
        # Precompute the constant bytes that precede the number of an acknowledged message.
        clock = (UNDEFINED, [(node, _SAMPLE_NUMBER)])
        encoded = encode((Atom("forward_message"), node, clock, 0, 0))
        sample = _SAMPLE_NUMBER.to_bytes(_SEQUENCE_NUMBER_BYTES, "little")
        self._head = encoded[: encoded.index(sample)]

    def plain(self, target: Term, message: Term) -> bytes:
        """Return the frame of `{forward_message, Target, Message}`."""
        output = bytearray(_PLAIN_FRAME_START)
        self._write_addressed(target, message, output)
        _u32_into(output, 0, len(output) - _LENGTH_BYTES)
        # A large binary at the end leaves no spare capacity, so the buffer needn't be copied.
        frame = output.take_bytes() if type(message) is bytes else bytes(output)
        return self._validate(frame, message)

    def retained(self, target: Term, message: Term) -> bytes:
        """Encode the part of an acknowledged message that is retained: destination and payload."""
        output = bytearray()
        self._write_addressed(target, message, output)
        retained = bytes(output)
        if len(retained) > _MESSAGE_LIMITS.elements and type(message) is not bytes:
            self._validate(self.acknowledged(_SAMPLE_NUMBER, retained), message)
        return retained

    def acknowledged(self, number: int, retained: bytes) -> bytes:
        """Return the frame of an acknowledged message, given its number and its retained part."""
        numbered = self._head + number.to_bytes(_SEQUENCE_NUMBER_BYTES, "little") + b"j"
        return self._validate(build_frame(numbered, retained), retained)

    def _write_addressed(self, target: Term, message: Term, output: bytearray) -> None:
        if isinstance(target, (str, refs.Target)):
            output += _encode_target(target)
        else:
            write_term(target, output, self._options, _ENVELOPE_DEPTH)
        write_term(message, output, self._options, _ENVELOPE_DEPTH)

    def _validate(self, encoded: bytes, message: Term) -> bytes:
        """Validate a message's frame against the receiver's limits; see `encode_checked`."""
        if len(encoded) - 4 > self._max_frame:
            raise _too_large(len(encoded) - 4, self._max_frame)
        if len(encoded) > DEFAULT_LIMITS.elements and type(message) is not bytes:
            require_decodable(encoded[_LENGTH_BYTES:])
        return encoded
