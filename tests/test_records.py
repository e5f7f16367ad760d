# SPDX-License-Identifier: Apache-2.0
"""The faster `dataclass` behaves like the standard one."""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Hashable

import pytest

from heliograph._util import records


def behavior(decorator):
    @decorator
    class Order:
        item: str
        note: str = dataclasses.field(default="", compare=False)
        secret: str = dataclasses.field(default="", repr=False)

    order = Order("tea", "hot", "1234")
    others = [copy.copy(order), Order("tea", "", "1234"), Order("tea"), ("tea", "1234"), order]
    return (
        repr(order),
        dataclasses.astuple(copy.copy(order)),
        [order == each for each in others],
        isinstance(order, Hashable) and len({order, *others}),
    )


@pytest.mark.parametrize("eq", [True, False])
@pytest.mark.parametrize("frozen", [True, False])
@pytest.mark.parametrize("slots", [True, False])
def test_same_behavior_as_the_standard_decorator(eq, frozen, slots):
    options = {"eq": eq, "frozen": frozen, "slots": slots}

    assert behavior(records.dataclass(**options)) == behavior(dataclasses.dataclass(**options))
