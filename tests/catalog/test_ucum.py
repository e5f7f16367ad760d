# SPDX-License-Identifier: Apache-2.0
"""Validation of UCUM codes, and suggestions for invalid units."""

import pytest

from heliograph.catalog._units import suggest_ucum_code

CODES = """1 % s ms By KiBy By/s {request} {request}/s 1/min m/s2 kW.h dB Cel kbit/s uS/cm hPa mbar
m3/h g/m3 (kW.h)/d 10*3/ul [ppm] [in_i] mm[Hg] deg %{rh} m2 mol/l Ohm a {req/s} dB[mW]"""


@pytest.mark.parametrize("unit", CODES.split())
def test_valid_code_gets_no_suggestion(unit: str) -> None:
    assert suggest_ucum_code(unit) is None


@pytest.mark.parametrize(
    ("unit", "code"),
    [
        ("Bytes", "By"),
        ("kB", "kBy"),
        ("Mb", "Mbit"),
        ("bps", "bit/s"),
        ("msec", "ms"),
        ("mins", "min"),
        ("MB/s", "MBy/s"),
        ("items", "{item}"),
        ("requests/second", "{request}/s"),
        ("access", "{access}"),
        ("{items}s", "{items}"),
        ("kWh", "kW.h"),
        ("degC", "Cel"),
        ("rpm", "{rpm}"),
        ("celsius", "Cel"),
    ],
)
def test_invalid_unit_gets_a_suggested_code(unit: str, code: str) -> None:
    assert suggest_ucum_code(unit) == code
    assert suggest_ucum_code(code) is None
