# SPDX-License-Identifier: Apache-2.0
"""Rewriting of frames for peers that may be Erlang nodes.

Heliograph nodes distinguish `""` from `b""` by an encoding that crashes recent Erlang VMs. A frame
is often encoded before its receiver is known, so each link rewrites the few frames that contain it.
"""

from __future__ import annotations

import sys
import zlib
from typing import Final

from heliograph.erlang._decode import decode
from heliograph.erlang._encode import ENCODED_EMPTY_STR, encode
from heliograph.erlang._frames import frame as add_length_prefix
from heliograph.erlang._limits import Limits

ERLANG_OVERLAYS: Final = frozenset({"hyparview", "scamp_v1", "scamp_v2", "list"})
"""The overlays that Erlang's Partisan implements, as named by `node_states.manager_of`."""

_LENGTH_BYTES: Final = 4
_TERM_PREFIX: Final = b"\x83"
_COMPRESSED_PREFIX: Final = b"\x83P"
_ZLIB_STREAM_OFFSET: Final = _LENGTH_BYTES + len(_COMPRESSED_PREFIX) + 4  # 4 for the inflated size
_ZLIB_LEVEL: Final = 6
_OWN_FRAME_LIMITS: Final = Limits(elements=sys.maxsize, inflated=sys.maxsize)


def frame_for_erlang(frame: bytes) -> bytes:
    """Return an outgoing, length-prefixed frame with each `""` replaced by `b""`."""
    if not frame.startswith(_TERM_PREFIX, _LENGTH_BYTES):
        return frame  # authentication frames are not terms
    compressed = frame.startswith(_COMPRESSED_PREFIX, _LENGTH_BYTES)
    content = zlib.decompress(frame[_ZLIB_STREAM_OFFSET:]) if compressed else frame
    if ENCODED_EMPTY_STR not in content:
        return frame
    # The match may be inside a binary, so only decoding can locate the strings.
    term = decode(frame[_LENGTH_BYTES:], limits=_OWN_FRAME_LIMITS)
    level = _ZLIB_LEVEL if compressed else 0
    return add_length_prefix(encode(term, compression=level))
