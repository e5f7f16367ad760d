# SPDX-License-Identifier: Apache-2.0
"""The values that are exported without a catalog."""

from __future__ import annotations

import math
import random
from enum import Enum
from uuid import UUID

from heliograph.catalog._inference.scalars import to_scalar


def test_integer_beyond_64_bits_becomes_a_string():
    assert to_scalar(2**63) == "9223372036854775808"


def test_value_whose_conversion_raises_is_not_a_scalar():
    class UnprintableId(UUID):
        def __str__(self):
            raise RuntimeError

    assert to_scalar(UnprintableId(int=1)) is None


def test_shortcut_for_builtin_numbers_agrees_with_the_general_conversion():
    rng = random.Random(0)
    numbers = [2**63 - 1, 2**63, -(2**63), -(2**63) - 1, -0.0, math.inf, -math.inf, math.nan]
    for bits in range(80):
        numbers += [rng.randint(-(2**bits), 2**bits), rng.uniform(-(2**bits), 2**bits)]

    for number in numbers:
        subclass = type("Subclass", (type(number),), {})  # only exact types take the shortcut
        assert repr(to_scalar(number)) == repr(to_scalar(subclass(number)))


def test_boolean_stays_a_boolean_inside_an_enum_member():
    switch = Enum("Switch", {"ON": True})

    assert to_scalar(True) is True
    assert to_scalar(switch.ON) is True
