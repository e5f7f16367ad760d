# SPDX-License-Identifier: Apache-2.0
"""Resource limits for decoding untrusted terms."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Final

from heliograph._util.public_classes import set_module

__all__ = ["DEFAULT_LIMITS", "Limits"]


@set_module("heliograph.erlang")
@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits on the size of a decoded term. Exceeding one raises `DecodeError`.

    Raises:
        ValueError: A limit is below 1, or `depth` is above 256, which would risk a stack overflow.
    """

    depth: int = 128
    """Maximum nesting depth of tuples, lists and maps. A list in tail position adds no level."""
    elements: int = 4 * 1024 * 1024
    """Maximum total number of elements, keys, values and characters in all tuples, lists, maps and
    strings. Decoded terms take up to about 70 times their encoded size, so this is the limit that
    bounds memory use: about 300 MiB by default."""
    inflated: int = 64 * 1024 * 1024
    """Maximum size of a compressed term after decompression, in bytes."""
    integer: int = 512 * 1024
    """Maximum size of an integer, in bytes. Erlang's own limit has the same order of magnitude."""

    def __post_init__(self) -> None:
        for limit in fields(self):
            if getattr(self, limit.name) < 1:
                raise ValueError(f"the limit {limit.name} must be at least 1")
        if self.depth > 256:
            raise ValueError(f"the depth limit must be at most 256, got {self.depth}")


DEFAULT_LIMITS: Final = Limits()
MAX_HASH_COLLISIONS: Final = 64  # maximum number of keys with the same hash in one map
