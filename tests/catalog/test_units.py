# SPDX-License-Identifier: Apache-2.0
"""Unit conversion, and the unit names that the loader rejects."""

from __future__ import annotations

from fractions import Fraction

import pytest

from heliograph.catalog._units import conversion, intended_ucum_code, is_count, same_family


@pytest.mark.parametrize(
    ("source", "target", "factor"),
    [
        ("ns", "s", Fraction(1, 10**9)),
        ("us", "ms", Fraction(1, 1000)),
        ("h", "min", 60),
        ("d", "s", 86400),
        ("MiBy", "By", 2**20),
        ("By", "kBy", Fraction(1, 1000)),
        ("TBy", "GBy", 1000),
        ("g", "kg", Fraction(1, 1000)),
        ("kW", "W", 1000),
        ("kW.h", "J", 3_600_000),
        ("mbar", "Pa", 100),
        ("%", "1", Fraction(1, 100)),
        ("%", "{order}", None),
        ("W", "W.h", None),
        ("m", "min", None),
        ("Cel", "Cel", 1),
        ("{order}", "1", 1),
        ("{order}", "{item}", 1),
        ("s", "By", None),
        ("s", "{order}", None),
        ("Cel", "K", None),
    ],
)
def test_conversion_factor_is_exact(source: str, target: str, factor: Fraction | None) -> None:
    assert conversion(source, target) == factor


def test_is_count_accepts_1_and_annotations() -> None:
    assert [unit for unit in ("1", "{order}", "s", "By", "{order}/s") if is_count(unit)] == [
        "1",
        "{order}",
    ]


def test_same_family_lists_convertible_units() -> None:
    assert same_family("ms") == ("ns", "us", "ms", "s", "min", "h", "d")
    assert same_family("kg") == ("ug", "mg", "g", "kg", "Mg", "Gg")
    assert same_family("Cel") == ("Cel",)


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("seconds", "s"),
        ("second", "s"),
        ("milliseconds", "ms"),
        ("bytes", "By"),
        ("B", "By"),
        ("MB", "MBy"),
        ("percent", "%"),
        ("s", None),
        ("By", None),
        ("{seconds}", None),
    ],
)
def test_rejected_unit_name_maps_to_its_ucum_code(written: str, meant: str | None) -> None:
    assert intended_ucum_code(written) == meant
