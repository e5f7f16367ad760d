# SPDX-License-Identifier: Apache-2.0
"""Limits on the number and age of unfinished spans."""

from __future__ import annotations

from dataclasses import dataclass

from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord


@set_module("heliograph.otel")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class OpenSpanLimits(FrozenRecord):
    """Limits for spans that have started but not ended.

    Attributes:
        size: The maximum number of open spans across all catalogs. At the limit, each new span
            evicts the oldest one.
        age: The age in seconds at which open spans expire, but only if the table is full.
    """

    size: int = 10_000
    age: float = 3600.0
