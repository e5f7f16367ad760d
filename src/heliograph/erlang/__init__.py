# SPDX-License-Identifier: Apache-2.0
"""Erlang terms: an External Term Format (ETF) codec, framing, term order and literal syntax.

`heliograph.partisan` and `heliograph.beam` build on this package, which is protocol-agnostic.

It doesn't use erlang_py, erlpack or erldistpy, because none of them limits the resources that
untrusted input can consume, and the last two can't represent all of Partisan's terms.
"""

from heliograph.erlang._decode import decode, decode_next
from heliograph.erlang._encode import encode
from heliograph.erlang._frames import FrameReader, frame
from heliograph.erlang._limits import Limits
from heliograph.erlang._order import compare, order_key
from heliograph.erlang._terms import (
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
