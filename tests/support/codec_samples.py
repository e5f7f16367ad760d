# SPDX-License-Identifier: Apache-2.0
"""A sample value for each built-in codec, for testing the code that consumes decoded values."""

from __future__ import annotations

from contextlib import suppress
from itertools import product
from typing import Any

from heliograph.modboss import Mapping, ModbossError, Schema


def codec_sample(codec: str) -> tuple[Mapping, Any]:
    """Return a mapping with this codec, and a value that it has decoded."""
    for count, first in product((1, 2, 3, 4, 6, 8), (0x3031, 2049, 1)):
        with suppress(ModbossError):
            options = {"name": "x", "type": "holding_register", "address": 0, "count": count}
            schema = Schema.from_mappings("Any", [{**options, "codec": codec, "mode": "rw"}])
            mapping = schema.mappings["x"]
            return mapping, mapping.decode([first, *[1] * (count - 1)])
    raise AssertionError(f"{codec} can't decode any of the sample registers")
