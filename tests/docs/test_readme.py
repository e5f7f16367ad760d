# SPDX-License-Identifier: Apache-2.0
"""The README's performance table is consistent."""

from __future__ import annotations

import re

import pytest

from tests.support.processes import REPOSITORY

NANOSECONDS_PER_UNIT = {"ns": 1, "µs": 1e3, "ms": 1e6, "s": 1e9}


def test_each_ratio_is_the_quotient_of_the_times_in_its_row() -> None:
    readme = (REPOSITORY / "README.md").read_text(encoding="utf-8")
    section = readme.partition("## Performance\n")[2].partition("\n## ")[0]
    _header, _separator, *rows = re.findall(r"(?m)^\|(.+)\|$", section)

    assert rows
    for row in rows:
        case, ours, _baseline, theirs, ratio = row.split("|")
        quotient = parse_nanoseconds(ours) / parse_nanoseconds(theirs)
        # Each of the three figures is rounded to three significant digits.
        assert float(ratio.strip(" *")) == pytest.approx(quotient, rel=0.015), case


def parse_nanoseconds(cell: str) -> float:
    *_, number, unit = cell.split()
    return float(number) * NANOSECONDS_PER_UNIT[unit]
