# SPDX-License-Identifier: Apache-2.0
"""Requests of OTLP, made of items that were encoded one by one."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


@dataclass(frozen=True, slots=True, eq=False)
class Frame:
    """The messages of a request around its items, in protobuf's terms.

    For points of a gauge, `levels` are `resource_metrics` (1) with the resource,
    `scope_metrics` (2) with the scope, `metrics` (2) with name and unit, `gauge` (5) with nothing;
    and `item` is 1, the field `data_points`.

    Attributes:
        levels: From the outermost to the innermost: the field's number, and the message's other
            fields, encoded.
        item: The field of the innermost message that holds the items.
    """

    levels: tuple[tuple[int, bytes], ...]
    item: int


@dataclass(frozen=True, slots=True, eq=False)
class Series:
    """What many items have in common; `series` of a journal or a queue makes it.

    Attributes:
        number: Another one for each series; requests have their items in this order.
        head: Fields that all of its items begin with, such as a point's attributes.
    """

    number: int
    frame: Frame
    head: bytes


@lru_cache(1024)
def varint(number: int) -> bytes:
    """Return a number as protobuf writes it."""
    found = bytearray()
    while number > 127:
        found.append(number & 127 | 128)
        number >>= 7
    found.append(number)
    return bytes(found)


def message(number: int, *parts: bytes) -> bytes:
    """Return a field that holds a message, a text or bytes, which may come in parts."""
    content = b"".join(parts)
    return _start(number, len(content)) + content


def requests(items: Iterable[tuple[Series, bytes]], most: int) -> Iterator[tuple[bytes, int]]:
    """Make requests of at most so many items, uncompressed, and say how many each has.

    The items of a series stay side by side: that compresses.
    """
    ordered = sorted(items, key=lambda each: each[0].number)
    for first in range(0, len(ordered), most):
        chosen = ordered[first : first + most]
        parts: dict[Frame, list[bytes]] = {}
        for series, item in chosen:
            frame, head = series.frame, series.head
            into = parts.get(frame)
            if into is None:
                into = parts[frame] = []
            into += (_start(frame.item, len(head) + len(item)), head, item)
        yield _request(parts), len(chosen)


@lru_cache(1024)
def _start(number: int, size: int) -> bytes:
    """Return what precedes a message of that size in a field."""
    return varint(number << 3 | 2) + varint(size)


def _request(parts: dict[Frame, list[bytes]]) -> bytes:
    whole = []
    for frame, items in parts.items():
        content = b"".join(items)
        for number, head in reversed(frame.levels):
            content = message(number, head, content)
        whole.append(content)
    return b"".join(whole)
