# SPDX-License-Identifier: Apache-2.0
"""Erlang terms: an External Term Format (ETF) codec, framing, term order and literal syntax.

`heliograph.partisan` and `heliograph.beam` build on this package, which is protocol-agnostic.
"""

from heliograph.erlang.decode import decode, decode_next
from heliograph.erlang.encode import encode
from heliograph.erlang.frames import FrameReader, frame
from heliograph.erlang.limits import Limits
from heliograph.erlang.order import compare, order_key
from heliograph.erlang.terms import (
    Atom,
    BitString,
    Export,
    Fun,
    ImproperList,
    Pid,
    Port,
    Record,
    Reference,
    Term,
    TermMap,
    same,
)

__all__ = [
    "Atom",
    "BitString",
    "Export",
    "FrameReader",
    "Fun",
    "ImproperList",
    "Limits",
    "Pid",
    "Port",
    "Record",
    "Reference",
    "Term",
    "TermMap",
    "compare",
    "decode",
    "decode_next",
    "encode",
    "frame",
    "order_key",
    "same",
]
