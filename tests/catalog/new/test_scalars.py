# SPDX-License-Identifier: Apache-2.0
"""The values that are exported without a catalog."""

from __future__ import annotations

from uuid import UUID

from heliograph.catalog.new.scalars import to_scalar


def test_integer_beyond_64_bits_becomes_a_string():
    assert to_scalar(2**63) == "9223372036854775808"


def test_value_whose_conversion_raises_is_not_a_scalar():
    class UnprintableId(UUID):
        def __str__(self):
            raise RuntimeError

    assert to_scalar(UnprintableId(int=1)) is None
