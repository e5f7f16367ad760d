# SPDX-License-Identifier: Apache-2.0
"""A value of each built-in codec, for tests of what the other parts make of it."""

from __future__ import annotations

from contextlib import suppress
from itertools import product
from typing import Any

from heliograph.modboss import Mapping, ModbossError, Schema


def codec_sample(codec: str) -> tuple[Mapping, Any]:
    """A mapping that has the codec, and a value that the codec finds in some registers."""
    for count, first in product((1, 2, 3, 4, 6, 8), (0x3031, 2049, 1)):
        with suppress(ModbossError):
            options = {"name": "x", "type": "holding_register", "address": 0, "count": count}
            schema = Schema.from_mappings("Any", [{**options, "codec": codec, "mode": "rw"}])
            mapping = schema.mappings["x"]
            return mapping, mapping.decode([first, *[1] * (count - 1)])
    raise AssertionError(f"no registers mean anything to {codec}")
