# SPDX-License-Identifier: Apache-2.0
"""The wire format: framing, Erlang's External Term Format and Partisan's messages."""

from heliograph._util import module_aliases
from heliograph.erlang.decode import decode, decode_forward
from heliograph.erlang.encode import encode, encode_forward
from heliograph.erlang.frames import FRAME_LIMIT, FrameReader, frame
from heliograph.erlang.limits import DEFAULT_LIMITS, Limits
from heliograph.erlang.order import compare, order_key
from heliograph.erlang.terms import (
    Atom,
    BitString,
    Export,
    Fun,
    ImproperList,
    Pid,
    Port,
    Reference,
    Term,
    TermMap,
    exact,
    same,
)
from heliograph.partisan.wire.messages import Message
from heliograph.partisan.wire.specs import ChannelSpec, ListenAddr, NodeSpec

__all__ = [
    "DEFAULT_LIMITS",
    "FRAME_LIMIT",
    "Atom",
    "BitString",
    "ChannelSpec",
    "Export",
    "FrameReader",
    "Fun",
    "ImproperList",
    "Limits",
    "ListenAddr",
    "Message",
    "NodeSpec",
    "Pid",
    "Port",
    "Reference",
    "Term",
    "TermMap",
    "compare",
    "decode",
    "decode_forward",
    "encode",
    "encode_forward",
    "exact",
    "frame",
    "order_key",
    "same",
]

module_aliases.register(__name__)
