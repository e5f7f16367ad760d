# SPDX-License-Identifier: Apache-2.0
"""Length-prefixed framing with a 4-byte big-endian length, like Erlang's `{packet, 4}`."""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Final

from heliograph._util.public_classes import set_module
from heliograph.erlang.errors import EncodeError, FrameError

__all__ = ["FRAME_LIMIT", "FrameReader", "frame"]

FRAME_LIMIT: Final = 64 * 1024 * 1024
"""The default maximum frame size, in bytes. The Erlang implementation has no limit."""

_MIN_PIECE_BYTES: Final = 4096

_pack: Final = Struct(">I").pack
_unpack: Final = Struct(">I").unpack_from


def frame(payload: bytes) -> bytes:
    """Prefix a payload with its length.

    Raises:
        EncodeError: The length doesn't fit in four bytes.
    """
    size = len(payload)
    if size > 0xFFFF_FFFF:
        raise EncodeError(f"a frame has at most {0xFFFF_FFFF} bytes, not {size}")
    return _pack(size) + payload


@set_module("heliograph.erlang")
class FrameReader:
    """Splits a byte stream into frames.

    Each byte of a large frame is copied only once, when the frame is complete. The reader never
    buffers more than one frame.

    Args:
        limit: The maximum frame size, in bytes.
    """

    __slots__ = ("_head", "_missing_bytes", "_pieces", "_small_pieces", "limit")

    def __init__(self, limit: int = FRAME_LIMIT) -> None:
        if limit < 1:
            raise ValueError(f"the limit of a frame must be at least 1 byte, not {limit}")
        self.limit: int = limit
        self._head = b""  # an incomplete length prefix
        self._missing_bytes = 0  # bytes still needed to complete the current frame
        self._pieces: list[bytes | memoryview] = []
        # Small pieces are coalesced, because their per-object overhead could exceed the frame size.
        self._small_pieces = bytearray()

    def feed(self, chunk: bytes) -> Iterator[bytes]:
        """Add received bytes and yield each completed payload. The iterator must be exhausted.

        Raises:
            FrameError: A frame exceeds the limit. The stream can't be resynchronized, so the caller
                must close the connection.
        """
        if type(chunk) is not bytes:
            chunk = bytes(memoryview(chunk))  # the caller may reuse its buffer for the next read
        view = memoryview(chunk)
        size = len(chunk)
        pos = 0
        while pos < size:
            if not self._missing_bytes:
                if self._head or size - pos < 4:
                    after = pos + 4 - len(self._head)
                    self._head += chunk[pos:after]
                    if len(self._head) < 4:
                        return
                    (length,) = _unpack(self._head)
                    self._head = b""
                else:
                    (length,) = _unpack(chunk, pos)
                    after = pos + 4
                pos = after
                if length > self.limit:
                    raise FrameError(length, self.limit)
                after += length
                if after <= size:
                    yield chunk[pos:after]
                    pos = after
                    continue
                self._missing_bytes = length
                continue
            after = min(pos + self._missing_bytes, size)
            self._missing_bytes -= after - pos
            self._buffer_piece(view[pos:after])
            pos = after
            if not self._missing_bytes:
                yield b"".join([*self._pieces, self._small_pieces])
                self._pieces.clear()
                self._small_pieces.clear()

    def _buffer_piece(self, piece: memoryview) -> None:
        if len(piece) < _MIN_PIECE_BYTES:
            self._small_pieces += piece
            if len(self._small_pieces) < _MIN_PIECE_BYTES:
                return
            piece = memoryview(bytes(self._small_pieces))
            self._small_pieces.clear()
        elif self._small_pieces:
            self._pieces.append(bytes(self._small_pieces))
            self._small_pieces.clear()
        self._pieces.append(piece)
