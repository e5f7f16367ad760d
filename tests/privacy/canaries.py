# SPDX-License-Identifier: Apache-2.0
"""The values that the matrix looks for, and the routes on which they travel."""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass
from enum import Flag, auto


class Route(Flag):
    """A way from the application to an output. Kinds take routes, and outputs receive them."""

    SPANS = auto()
    LOGS = auto()
    EXPORTED_METRICS = auto()
    LOCAL_METRICS = auto()
    HANDLERS = auto()
    SNAPSHOTS = auto()
    HANDLER_FAILURES = auto()
    BAGGAGE = auto()


@dataclass(frozen=True)
class Marker:
    """A value that is unique in a run, as a string and as a number."""

    text: str
    number: int

    def is_in(self, data: bytes) -> bool:
        """Return whether either form occurs in text or in encoded protobuf."""
        if any(form in data for form in (self.text.encode(), *_binary_forms(self.number))):
            return True
        return any(
            # Timestamps and IDs may contain any digits.
            text in data and re.search(rb"(?<![\da-f])%s(?![\da-f])" % re.escape(text), data)
            for text in _printed_forms(self.number)
        )


def _printed_forms(number: int) -> list[bytes]:
    return [format(number, style).encode() for style in ("d", ",", ".8e")]


def _binary_forms(number: int) -> list[bytes]:
    varint = bytearray()
    remainder = number
    while remainder > 0x7F:
        varint.append(remainder & 0x7F | 0x80)
        remainder >>= 7
    varint.append(remainder)
    return [bytes(varint), struct.pack("<d", number), struct.pack("<q", number)]


class Canary:
    """The values of one kind.

    Attributes:
        private: The value that must not arrive.
        public: The positive control, which takes the same route and must arrive.
        failure: The control for a handler's failure, whose reports contain no values. It is the
            ID of the handler that fails on this kind's events.
    """

    def __init__(self, index: int) -> None:
        self.private = Marker(f"canary{index:02}x", 731_041_001 + 10 * index)
        self.public = Marker(f"control{index:02}x", 529_063_001 + 10 * index)
        self.failure = Marker(f"failing{index:02}x", 348_097_001 + 10 * index)

    def fields(self, public_key: str, private_key: str) -> dict[str, str]:
        """Return a mapping with both strings."""
        return {public_key: self.public.text, private_key: self.private.text}

    @property
    def sentence(self) -> str:
        """Both strings in one."""
        return f"{self.public.text} {self.private.text}"

    @property
    def url(self) -> str:
        """A URL with a private password and a public path."""
        return f"https://ada:{self.private.text}@depot.example/{self.public.text}"


def scrub(text: object) -> str:
    """Remove all private strings, as an application's scrubber would."""
    return re.sub(r"canary\d+x", "hidden", str(text))
