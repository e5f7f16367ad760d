# SPDX-License-Identifier: Apache-2.0
"""UCUM units: validation, conversion factors and display symbols.

Units are case-sensitive UCUM codes (https://ucum.org/ucum), as in OpenTelemetry's conventions.
Conversion is supported for time, data sizes, ratios and common physical quantities. Counts such as
`{request}` are never scaled, and temperatures can't be converted because their scales also differ
by an offset.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from fractions import Fraction
from typing import Final

from heliograph._util.lazy_patterns import lazy_pattern

_MILLIONTHS_BY_PREFIX: Final = {"u": 1, "m": 10**3, "": 10**6, "k": 10**9, "M": 10**12, "G": 10**15}


def _si_family(**units: int) -> Mapping[str, Fraction]:
    """Build a family of convertible units, including the common SI prefixes."""
    return frozendict(
        {
            prefix + unit.replace("_", "."): Fraction(base * millionths, 10**6)
            for unit, base in units.items()
            for prefix, millionths in _MILLIONTHS_BY_PREFIX.items()
        }
    )


# Each family maps its units to their size in the family's base unit.
_FAMILIES: Final[tuple[Mapping[str, Fraction], ...]] = (
    frozendict(
        {
            "ns": Fraction(1, 10**9),
            "us": Fraction(1, 10**6),
            "ms": Fraction(1, 10**3),
            "s": Fraction(1),
            "min": Fraction(60),
            "h": Fraction(3600),
            "d": Fraction(86400),
        }
    ),
    frozendict(
        {
            "By": Fraction(1),
            "KiBy": Fraction(2**10),
            "MiBy": Fraction(2**20),
            "GiBy": Fraction(2**30),
            "TiBy": Fraction(2**40),
            "kBy": Fraction(10**3),
            "MBy": Fraction(10**6),
            "GBy": Fraction(10**9),
            "TBy": Fraction(10**12),
        }
    ),
    frozendict({"1": Fraction(1), "%": Fraction(1, 100)}),
    _si_family(J=1, W_h=3600),
    _si_family(Pa=1, bar=100_000),
    *[_si_family(**{unit: 1}) for unit in ("W", "V_A", "V", "A", "Ohm", "Hz", "g", "m", "l", "N")],
)

# The loader rejects these common mistakes. Other invalid units load, and `lint` reports them.
_REJECTED_WORDS: Final = frozenset(
    re.findall(
        r"\w+",
        """
        nanosecond microsecond millisecond sec second minute hour day
        byte B KB KiB MB MiB GB GiB percent count
        """,
    )
)

# Prometheus duration units in milliseconds, longest first.
_DURATION_UNITS_MS: Final = {
    "y": 31_536_000_000,
    "w": 604_800_000,
    "d": 86_400_000,
    "h": 3_600_000,
    "m": 60_000,
    "s": 1_000,
    "ms": 1,
}


def conversion(source: str, target: str) -> Fraction | None:
    """Return the exact factor that converts `source` to `target`, or None if there is none."""
    if source == target or (is_count(source) and is_count(target)):
        return Fraction(1)
    for family in _FAMILIES:
        if source in family and target in family:
            return family[source] / family[target]
    return None


def is_count(unit: str) -> bool:
    """Return whether a unit is a plain count: `1`, or an annotation such as `{request}`."""
    return unit == "1" or (unit.startswith("{") and unit.endswith("}"))


_SYMBOLS: Final = {"By": "B", "Cel": "°C", "[degF]": "°F", "us": "µs"}


def symbol(unit: str) -> str:
    """Return a unit's display symbol, or an empty string for a plain count."""
    return "" if is_count(unit) else _SYMBOLS.get(unit) or re.sub(r"[][{}.]", "", unit)


def same_family(unit: str) -> tuple[str, ...]:
    """Return the units that `unit` can be converted to, including itself."""
    return next((tuple(family) for family in _FAMILIES if unit in family), (unit,))


def intended_ucum_code(unit: str) -> str | None:
    """Return the intended UCUM code for a unit that the loader rejects, such as `seconds`."""
    if unit.count("{") != unit.count("}"):
        return f"{{{unit.replace('{', '').replace('}', '')}}}"
    return suggest_ucum_code(unit) if {unit, unit.removesuffix("s")} & _REJECTED_WORDS else None


def seconds(period: str) -> float:
    """Return the length of a Prometheus duration such as `1h30m`, in seconds."""
    parts = re.findall(r"(\d+)(ms|[ywdhms])", period)
    return sum(int(count) * _DURATION_UNITS_MS[unit] for count, unit in parts) / 1000


# --- UCUM syntax ---

# UCUM defines about 300 units, of which these are the ones used in measurements. Customary units
# in square brackets are accepted without validation.
_METRIC_UNITS: Final = (
    "m|s|g|rad|K|C|cd|mol|sr|Hz|N|Pa|J|W|A|V|F|Ohm|S|Wb|Cel|T|H|lm|lx|Bq|Gy|Sv|l|L|ar|t|bar|u|eV|"
    "pc|cal|dyn|erg|G|Mx|Oe|P|St|Ci|R|RAD|REM|kat|osm|eq|U|Np|bit|By|Bd|"
    r"m\[Hg\]|m\[H2O\]"
)
_NON_METRIC_UNITS: Final = (
    r"min|h|d|wk|mo|a|deg|gon|atm|dB(?:\[\w+\])?|%|'|''|10\*|10\^|\[[!-Z^-z|~]+\]"
)
_CODE_PREFIXES: Final = "Ki|Mi|Gi|Ti|da|[YZEPTGMkhdcmunpfazy]"
_TERM: Final = lazy_pattern(
    rf"(?:(?:{_CODE_PREFIXES})?(?:{_METRIC_UNITS})|{_NON_METRIC_UNITS})(?:[+-]?\d+)?(?:\{{[^{{}}]*\}})?"
    r"|\{[^{}]+\}|\d+"
)

# Maps common unit names (lowercase, without a trailing "s") to UCUM codes.
_WORDS: Final = frozendict(
    {
        "b": "By",
        "byte": "By",
        "kb": "kBy",
        "kib": "KiBy",
        "mb": "MBy",
        "mib": "MiBy",
        "gb": "GBy",
        "gib": "GiBy",
        "tb": "TBy",
        "tib": "TiBy",
        "kilobyte": "kBy",
        "megabyte": "MBy",
        "gigabyte": "GBy",
        "kbp": "kbit/s",
        "mbp": "Mbit/s",
        "gbp": "Gbit/s",
        "nanosecond": "ns",
        "microsecond": "us",
        "millisecond": "ms",
        "nsec": "ns",
        "usec": "us",
        "msec": "ms",
        "sec": "s",
        "second": "s",
        "min": "min",
        "minute": "min",
        "hour": "h",
        "day": "d",
        "week": "wk",
        "month": "mo",
        "year": "a",
        "percent": "%",
        "celsiu": "Cel",
        "degc": "Cel",
        "kelvin": "K",
        "degree": "deg",
        "hertz": "Hz",
        "hz": "Hz",
        "khz": "kHz",
        "volt": "V",
        "ampere": "A",
        "amp": "A",
        "watt": "W",
        "kw": "kW",
        "va": "V.A",
        "kva": "kV.A",
        "kwh": "kW.h",
        "wh": "W.h",
        "joule": "J",
        "pascal": "Pa",
        "lux": "lx",
        "ppm": "[ppm]",
        "ppb": "[ppb]",
        "ohm": "Ohm",
        "meter": "m",
        "metre": "m",
        "gram": "g",
        "liter": "l",
        "litre": "l",
    }
)

# These are looked up first and are case-sensitive, because a lowercase "b" stands for bits.
_BIT_WORDS: Final = frozendict(
    {
        "bps": "bit/s",
        "kbps": "kbit/s",
        "Mbps": "Mbit/s",
        "Gbps": "Gbit/s",
        "Kb": "kbit",
        "Mb": "Mbit",
        "Gb": "Gbit",
        "bits": "bit",
    }
)


def suggest_ucum_code(unit: str) -> str | None:
    """Suggest a UCUM code for an invalid unit, such as `By` for `Bytes`; None if it is valid.

    An unknown word is assumed to name the thing being counted, so `items` becomes `{item}`.
    """
    parts = re.split(r"([./()])(?![^{]*\})", unit)  # not inside an annotation
    fixed = [part if _is_valid_term(part) else _suggest_term(part) for part in parts]
    return None if fixed == parts else "".join(fixed)


def _is_valid_term(part: str) -> bool:
    return part in {"", ".", "/", "(", ")"} or _TERM.fullmatch(part) is not None


def _suggest_term(word: str) -> str:
    code = _BIT_WORDS.get(word) or _WORDS.get(word.removesuffix("s").lower())
    counted_thing = re.sub(r"[{}]", "", singular(word))
    return code or f"{{{counted_thing}}}"


# Plural endings with their singular ones. The first match applies, so exceptions come first.
_PLURAL_ENDINGS: Final = (
    ("aliases", "alias"),
    ("caches", "cache"),
    ("cookies", "cookie"),
    ("indices", "index"),
    ("series", "series"),
    ("statuses", "status"),
    ("buses", "bus"),
    ("ches", "ch"),
    ("shes", "sh"),
    ("sses", "ss"),
    ("xes", "x"),
    ("ies", "y"),
    *((ending, ending) for ending in ("ss", "us", "is", "os", "as")),  # access, status, basis
    ("s", ""),
)


def singular(word: str) -> str:
    """Return the singular of an English noun, or the word itself if it isn't a plural."""
    for plural_ending, singular_ending in _PLURAL_ENDINGS:
        if word.endswith(plural_ending):
            return word.removesuffix(plural_ending) + singular_ending
    return word
