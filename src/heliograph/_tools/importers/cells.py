# SPDX-License-Identifier: Apache-2.0
"""Parsers for the cells of a register table: addresses, units, scale factors and enumerations."""

from __future__ import annotations

import re
from decimal import Decimal
from fractions import Fraction
from typing import Final, Literal

PLACEHOLDERS: Final = frozenset({"", "-", "--", "–", "—", "/", "n/a", "na", "none"})
"""Cells that stand for no content."""

# -- Addresses ------------------------------------------------------------------------------------

_NUMBER: Final = r"(?:0x[0-9a-f]{1,5}|[0-9][0-9a-f]{0,5}h|[0-9]{1,6})"
_SEP: Final = r"(?:-|–|~|\.\.|/|to|,|;)"
_ADDRESS: Final = re.compile(
    rf"(?:reg(?:ister)?\.? *)?({_NUMBER})(?:(?: *{_SEP} *{_NUMBER})* *{_SEP} *({_NUMBER}))?\.?",
    re.IGNORECASE,
)
_HEX_NUMBER: Final = "[0-9a-f]{1,5}h?"
_HEXADECIMAL: Final = re.compile(
    rf"({_HEX_NUMBER})(?:(?: *{_SEP} *{_HEX_NUMBER})* *{_SEP} *({_HEX_NUMBER}))?", re.IGNORECASE
)
_GROUPED_DIGITS: Final = re.compile(
    r"(?<![\w.,'’])([1-9][0-9]{0,2})[,.'’ ]([0-9]{3})(?!\w|[.,'’][0-9])"
)


def without_thousands_separators(text: str, *, always: bool = False) -> str:
    """Remove the separator from addresses such as `1,002`, `40.001` and `40 001`.

    Unless `always` is set, `100,101` is left alone, because it lists the registers of one value.
    """

    def join(match: re.Match[str]) -> str:
        is_list = 0 < int(match[2]) - int(match[1]) < 4 and not match[2].startswith("0")
        return match[0] if is_list and not always else match[1] + match[2]

    return _GROUPED_DIGITS.sub(join, text)


def is_numeric(text: str) -> bool:
    """Return whether a cell holds a number or an address, which rules out a heading."""
    text = without_thousands_separators(text)
    return bool(text) and _ADDRESS.fullmatch(protocol_addresses_in(text) or text) is not None


def addresses_of(text: str, *, hexadecimal: bool) -> tuple[int, int | None] | None:
    """Return a cell's first address and its last address (or None), or None if it is invalid.

    With `hexadecimal`, numbers without a prefix or suffix are also parsed as hexadecimal.
    """
    text = text if hexadecimal else without_thousands_separators(text)
    match = (_HEXADECIMAL if hexadecimal and "x" not in text.lower() else _ADDRESS).fullmatch(text)
    if match is None:
        return None
    first, last = [
        None if digits is None else _parse_address(digits, hexadecimal) for digits in match.groups()
    ]
    assert first is not None
    if last is not None and last < first and "," in text:
        return None  # neither a list nor a number with a thousands separator
    return (first, last if last is not None and last >= first else None)


def lists_several_addresses(text: str) -> bool:
    """Return whether an address cell holds a range or a list, even one such as `3001-02`."""
    return (
        re.search(rf"{_SEP} *[0-9a-f]", without_thousands_separators(text), re.IGNORECASE)
        is not None
    )


def protocol_addresses_in(text: str) -> str | None:
    """Extract the protocol addresses from a cell such as `40011 (10); 40012 (11)`."""
    inner, replacements = re.subn(rf"{_NUMBER} *\(({_NUMBER})\)", r"\1", text, flags=re.IGNORECASE)
    return inner if replacements and _ADDRESS.fullmatch(inner) else None


def _parse_address(text: str, hexadecimal: bool) -> int:
    text = text.lower()
    if text.startswith("0x"):
        return int(text, 16)
    if text.endswith("h"):
        return int(text[:-1], 16)
    return int(text, 16 if hexadecimal else 10)


# -- Units and scales -----------------------------------------------------------------------------

# Lowercase spelling -> UCUM code.
_UNITS: Final = {
    "volt": "V", "volts": "V", "amp": "A", "amps": "A", "ampere": "A", "watt": "W", "watts": "W",
    "hertz": "Hz", "kwh": "kW.h", "wh": "W.h", "mwh": "MW.h", "kvarh": "kvar.h", "varh": "var.h",
    "vah": "V.A.h", "kvah": "kV.A.h", "va": "V.A", "kva": "kV.A", "var": "var", "kvar": "kvar",
    "°c": "Cel", "° c": "Cel", "℃": "Cel", "degc": "Cel", "deg c": "Cel", "c": "Cel",
    "celsius": "Cel", "degrees celsius": "Cel", "°f": "[degF]", "℉": "[degF]", "percent": "%",
    "prozent": "%", "%": "%", "s": "s", "sec": "s", "secs": "s", "seconds": "s", "h": "h",
    "hour": "h", "hours": "h", "hr": "h", "hrs": "h", "min": "min", "mins": "min", "minute": "min",
    "minutes": "min", "day": "d", "days": "d", "ms": "ms", "ohm": "Ohm", "ohms": "Ohm", "ω": "Ohm",
    "rpm": "{revolutions}/min", "deg": "deg", "degree": "deg", "degrees": "deg",
    "decimal degrees": "deg", "°": "deg", "ah": "A.h", "mah": "mA.h", "v": "V", "a": "A", "w": "W",
    "kw": "kW", "hz": "Hz", "ma": "mA", "mv": "mV", "vrms": "V", "arms": "A", "k": "K",
    "bar": "bar", "mw": "MW", "mbar": "mbar", "pa": "Pa", "hpa": "hPa", "kpa": "kPa", "mm": "mm",
    "cm": "cm", "m": "m", "km": "km", "km/h": "km/h", "meter": "m", "m3": "m3", "m³": "m3",
    "µg/m³": "ug/m3", "µg/m3": "ug/m3", "m3/h": "m3/h", "m³/h": "m3/h", "l/h": "l/h",
    "l/min": "l/min", "m/s": "m/s", "kg": "kg", "w/m2": "W/m2", "w/m²": "W/m2", "w/m^2": "W/m2",
    "ppm": "[ppm]", "lux": "lx", "lx": "lx",
}  # fmt: skip
NO_UNIT: Final = frozenset(
    {*PLACEHOLDERS, "1", "bit", "bitmask", "enum", "enumeration", "ascii", "count", "hex", "bool"}
)
# Units that `ucum` would take for others, such as siemens for seconds, because it ignores case.
CASE_SENSITIVE_UNITS: Final = frozenset({"S", "mS", "H", "pA"})
NUMERAL: Final = r"[0-9]{1,30}(?:[.,][0-9]{1,30})?"
_STEP: Final = r"(?:0[.,]0*[15]|10*(?:[.,]0+)?)"
_UNIT: Final = re.compile(
    rf"(?:[*×x]? ?({NUMERAL}) *\*? *)?([^\W\d]?[^\d*×/()]*?)(?: *[*×x÷/] *({NUMERAL}))?",
    re.IGNORECASE,
)
_MAX_UNIT_LENGTH: Final = 12
"""Anything longer is assumed to be prose instead of a unit."""


def is_unit(text: str) -> bool:
    """Return whether `text` is a known unit, optionally preceded by a resolution as in `0.1 V`."""
    return ucum(re.sub(rf"^[*×x]? ?{_STEP} *\*?", "", text).strip()) is not None


def ucum(text: str) -> str | None:
    """Return the UCUM code for a unit, accepting variants such as `V AC` and `kWh.`."""
    normalized = text.lower().strip(" .")
    code = _UNITS.get(normalized) or _UNITS.get(
        re.sub(r"^[ad]c | ?\b([ad]c|rms|l\d(-n)?)$", "", normalized)
    )
    # Only case distinguishes milli from mega. But in a table that writes `kwh`, `mwh` means MWh.
    if code in {"MW", "MW.h"} and re.search(r"mW|mw\b", text):
        return f"m{code[1:]}"
    return "MV" if code == "mV" and text.strip() == "MV" else code


def unit_of(text: str) -> tuple[str | None, Fraction | None]:
    """Return the unit and the scale in a cell such as `0.1 V`, `V*10` or `V (x0.1V)`.

    Both are None if the cell holds something else, such as the enum entry `1=on`.
    """
    unwrapped = text.replace(" ; ", "")  # a narrow cell may wrap in the middle of `kWh`
    text = unwrapped if is_unit(unwrapped) else text.strip("[](); ")
    if text.lower() in NO_UNIT or "=" in text:
        return None, None
    if bracketed := re.fullmatch(r"([^()]+?) *[(\[]([^()]+)[)\]]?", text):
        (unit, scale) = unit_of(bracketed[1])
        (inner, step) = unit_of(bracketed[2])
        return unit or inner, step if scale is None else scale
    if (number := re.match(rf"{NUMERAL} *", text)) and (known_unit := ucum(text[number.end() :])):
        return known_unit, parse_fraction(number[0])  # the slash in `0.1 km/h` is not a division
    match = _UNIT.fullmatch(text)
    if match is None:
        is_short = len(text) <= _MAX_UNIT_LENGTH and not text[:1].isdecimal()
        return ucum(text) or (text if is_short else None), None
    before, unit, after = match.groups()
    if before and not unit.strip() and re.fullmatch(_STEP, before) is None:
        return None, None  # a stray number from an adjacent column, such as 255
    factor = None if before is None else parse_fraction(before)
    if after is not None:
        # `V*10` and `V/10` both mean that the register holds ten times the volts.
        # `V*0.1`, however, is a resolution.
        operand = parse_fraction(after)
        is_resolution = operand < 1 and not re.search("[÷/]", text)
        factor = operand if is_resolution or not operand else 1 / operand
    unit = unit.strip()
    # In plain text, a comment may follow immediately: `0.1V Line voltage`.
    first = ucum(unit) or ucum(unit.partition(" ")[0])
    return first or (unit if 0 < len(unit) <= _MAX_UNIT_LENGTH else None), factor or None


type Scaling = Literal["multiplier", "divisor", "exponent", "decimals"]
"""How to apply the numbers in a scale column to the raw value: as a multiplier, a divisor, a power
of ten, or a number of decimal places."""

# Units that no device reports with a resolution of 10 or coarser.
FINE_RESOLUTION_UNITS: Final = frozenset({"V", "A", "Hz", "Cel", "%", "bar", "K"})


_MAX_POWER_OF_TEN: Final = 30

# A printf format: `%.1fV` means one decimal place.
PRINTF_FORMAT: Final = re.compile(r"%(?:\.([0-9]))?[dfux].*", re.IGNORECASE)


def scale_of(text: str, scaling: Scaling = "multiplier") -> Fraction | None:
    """Parse a scale factor such as `0.1`, `1/10`, `x10` or `scale(0.1)`, or return None.

    `scaling` specifies how to interpret a bare number.
    """
    normalized = text.lower().replace(" ", "").replace("×", "x").replace("÷", "/").strip("*x()")
    if re.fullmatch(rf"-?{NUMERAL}e[-+]?[0-9]{{1,2}}", normalized):  # as spreadsheets write 0.00001
        normalized = f"{Decimal(normalized.replace(',', '.')):f}"
    if power := re.fullmatch(r"(?:1?\*?x?)?10(?:\^|\*\*)\(?(-?[0-9]{1,2})\)?", normalized):
        return Fraction(10) ** int(power[1])
    if quotient := re.fullmatch(rf"(?:1|value|x|raw)?/({NUMERAL})", normalized):
        by = parse_fraction(quotient[1])
        return 1 / by if by else None
    if digits := re.fullmatch(r"fix([0-9])", normalized) or PRINTF_FORMAT.fullmatch(normalized):
        return Fraction(1, 10 ** int(digits[1] or 0))
    if normalized == "temp":  # the vendor that writes FIXn uses TEMP for one decimal place
        return Fraction(1, 10)
    product = re.fullmatch(rf"(?:scale\(|(?:value|x|raw)\*)(-?{NUMERAL})\)?", normalized)
    if product or re.fullmatch(f"-?{NUMERAL}", normalized):
        factor = parse_fraction(product[1] if product else normalized)
        if scaling in {"exponent", "decimals"} and not product:
            if factor.denominator != 1 or abs(factor) > _MAX_POWER_OF_TEN:
                return None
            return Fraction(10) ** int(factor if scaling == "exponent" else -factor)
        if factor:
            return 1 / factor if scaling == "divisor" and not product else factor
    return None


_WORD: Final = r"([^\W\d][\w°]*|[%°℃]C?)"
_COMPOUND_WORD: Final = r"((?:[^\W\d][\w°]*|[%°℃]C?)(?:/(?![0-9])[\w°^]+)?)"  # also `m/s`
_PER_STEP: Final = re.compile(r"/(?:bit|lsb|digit|count|step)$", re.IGNORECASE)
_DECIMAL_FRACTION: Final = r"0[.,][0-9]*[1-9]"
_UNIT_LABEL: Final = r"\b(?i:unit|单位|einheit): ?"
# The letter x as a multiplication sign, as in `V x 10` or `Vx10`, but not in `Index 10` or `max10`.
_TIMES_LETTER: Final = r"(?:(?<![^\W\d])x|(?<!(?-i:[Mm]a|MA))x(?! ))"
# Without a label, only 0.1, 0.02, 0.5 and the like count, because other numbers may be ratings.
_STEPS: Final = re.compile(
    rf"(?:{_UNIT_LABEL}|(?:\bin |(?:[\[(*×]|{_TIMES_LETTER}) ?)(?=0[.,]0*[125](?![0-9])))"
    rf"({_DECIMAL_FRACTION}) ?{_COMPOUND_WORD}"
)
_EXAMPLES: Final = re.compile(
    rf"(?<![0-9])([0-9]{{1,20}}) ?(?:=|-+>) ?\+?({NUMERAL}) ?{_COMPOUND_WORD}"
)
_WEIGHT: Final = re.compile(
    rf"(?<![^\W\d])((?:[^\W\d]+/)?[^\W\d]+)( ?(?:[*×]|{_TIMES_LETTER})) ?(10+)\b(?!\^)"
)


def _names_unit(word: str) -> bool:
    """Return whether a word is a known unit, or a known unit per something, such as `Hz/s`."""
    return bool(ucum(word) or ucum(word.partition("/")[0]))


def _unit_of_word(word: str) -> str | None:
    """Return the UCUM code for a word, which may specify a resolution as in `V/bit`."""
    return ucum(_PER_STEP.sub("", word))


def names_other_compound_unit(text: str, unit: str) -> bool:
    """Return whether text has a compound unit, such as `kW/phase`, that doesn't involve `unit`."""
    compound = re.search(rf"{_WORD}/{_WORD}", text)
    return compound is not None and unit not in {compound[0], ucum(compound[1]), ucum(compound[2])}


def scale_in_prose(text: str) -> tuple[str, Fraction, str | None] | None:
    """Find a scale in prose, and return the matching text, the scale and the unit.

    Examples are `temperature in 0.1 °C`, `Unit: 0.1V` and `Value weight: Volt*10`.
    """
    for match in _STEPS.finditer(text):
        if _names_unit(match[2]):
            return match[0].strip("( "), parse_fraction(match[1]), _unit_of_word(match[2])
    if bare_scale := re.search(r"[\[(](0\.0*1|0,0+1)[\])]", text):  # `[0,1]` is a range
        return bare_scale[0], parse_fraction(bare_scale[1]), None
    if step := re.search(rf"{_UNIT_LABEL}({_DECIMAL_FRACTION})", text):
        return step[0], parse_fraction(step[1]), None
    for weight in _WEIGHT.finditer(text):
        word, sign, factor = weight.groups()
        may_be_a_name = sign == "x" and ucum(word) is None  # such as `Aux10`
        if not may_be_a_name:
            return weight[0], Fraction(1, int(factor)), ucum(word)
    return None


def example_in(text: str) -> tuple[str, Fraction, str | None] | None:
    """Like `scale_in_prose`, but for text such as `325 = 32.5 °C` or `Factor 1000`."""
    examples = [
        match for match in _EXAMPLES.finditer(text) if int(match[1]) and _names_unit(match[3])
    ]
    ratios = {parse_fraction(match[2]) / int(match[1]) for match in examples} - {Fraction(0)}
    if len(ratios) == 1 and max(ratios) < 1:  # otherwise they are enum entries, such as `1 = 16 A`
        return examples[0][0], ratios.pop(), _unit_of_word(examples[0][3])
    if weight := re.search(r"\b[Ff]a[ck]tor:? ?(10+)\b", text):
        return weight[0], Fraction(1, int(weight[1])), None
    return None


# Phrases that hint at a scale factor, including a range with decimal places, but are too vague to
# apply one.
_SCALE_HINT: Final = re.compile(
    r"d[ei]vided? by|multipl\w+ by|\b10+ times|10\^"
    rf"|\bin {_DECIMAL_FRACTION}|[0-9](?: ?~ ?| to |\.\.+)[0-9]+[.,][0-9]{{1,2}}\b"
    rf"|(?:[*×/÷]|(?<!\b0){_TIMES_LETTER}) ?10+\b(?!/)|(?:[*×]|{_TIMES_LETTER}) ?0[.,]0*[125]"
    r"|\bfa[ck]tor:? ?-?[0-9]|\b(?:tenths|hundredths|thousandths)\b"
    r"|\b(?:scal(?:e|ing)|gain|resolution)[:=]? ?(?:0[.,]0*[125]|10+)\b",
    re.IGNORECASE,
)
_UNIT_IN_PROSE: Final = re.compile(
    rf"(?:^|; |[\[(]|\b(?:in|[Uu]nit:?) )((?:{_STEP} ?)?{_WORD})(?=$| ;|[\])])"
)


def scale_hint_in(text: str, unit: str | None) -> str | None:
    """Return an excerpt that suggests that a register doesn't hold whole multiples of `unit`."""
    if hint := _SCALE_HINT.search(text):
        return excerpt(hint)
    for match in _UNIT_IN_PROSE.finditer(text):
        if not is_unit(match[1]):
            continue
        mentioned, step = unit_of(match[1])
        if unit is not None and base_unit(mentioned) != base_unit(unit):
            continue
        if unit not in {None, mentioned} or step not in {None, 1}:
            return match[0].strip("[(; ")
    return None


# A single letter must end the phrase, because `in a second` has no amperes.
_LABELED_UNIT: Final = re.compile(
    rf"(?:\bin |{_UNIT_LABEL}){_COMPOUND_WORD}(?:(?<=\S\S)|(?=$| ?[;,.()\]]))"
)


def unit_in_prose(text: str) -> tuple[str | None, Fraction | None]:
    """Return the unit and scale in a phrase such as `power in kW`, or in a note that is a unit."""
    _title, *notes = text.split(" ; ")
    labeled = [match[1] for match in _LABELED_UNIT.finditer(text)]
    return next((unit_of(words) for words in [*notes, *labeled] if is_unit(words)), (None, None))


def excerpt(match: re.Match[str]) -> str:
    """Return a match with some of the text around it."""
    return match.string[max(0, match.start() - 30) : match.end() + 30].strip(" ;")


def base_unit(unit: str | None) -> str | None:
    """Remove the prefix from a UCUM code: `kW.h` becomes `W.h`."""
    return unit and re.sub("^[mkM](?=[A-Zv])", "", unit)


def parse_fraction(text: str) -> Fraction:
    """Parse a number that may have a decimal comma."""
    return Fraction(text.replace(",", "."))


def to_number(value: Fraction) -> int | float:
    """Convert a fraction to the number that a device file would hold."""
    return int(value) if value.denominator == 1 else float(value)


# -- Names and states -----------------------------------------------------------------------------


def name_of(text: str) -> str:
    """Derive a mapping name from a description: `Voltage L1 [V]` becomes `voltage_l1`."""
    text = re.sub(r"\([^)]*\)|\[[^\]]*\]", " ", text) or text
    text = re.split(r" [;:=] |: ", text)[0]
    name = re.sub(r"\W+", "_", text.lower()).strip("_")
    return f"value_{name}" if name[:1].isdigit() else name[:60].rstrip("_")


_STATE_PREFIX: Final = r"(0x[0-9a-fA-F]+|[0-9]{1,5})\s*[:=\-–]\s*"
# A state's label may contain a comma. Negative numbers and the ends of ranges are not states.
_STATE: Final = re.compile(
    rf"(?<![\w.])(?<![0-9][-~–])(?<!^-)(?<![\s;,(]-){_STATE_PREFIX}([^\W\d][^;=|]*?)"
    rf"(?=\s*(?:[;|]|$)|\s*[,\s]\s*{_STATE_PREFIX}[^\W\d])"
)
_RANGE: Final = re.compile(r"\b([0-9]{1,5}) ?(?:[-–~…]|\.\.+|to) ?([0-9]{1,5})\b")
_FLAG: Final = re.compile(
    r"\bbit ?([0-9]{1,2})\s*([:=\-–]?)\s*(?!bit)([^\W\d][^;,=|]*?)(?=\s*(?:[;,|]|$|bit ?[0-9]))",
    re.IGNORECASE,
)


def states_of(text: str) -> dict[int, str]:
    """Parse an enumeration of at least two entries, such as `0: off; 1: on`."""
    states = {
        (int(number, 0 if "x" in number else 10), _strip_label(name))
        for number, name, _ in _STATE.findall(text)
    }
    labels = dict(sorted(states))
    if not 1 < len(labels) == len(states) or mentions_bits(text):
        return {}
    # In `0-200; 0: dark; 200: bright`, the labels only describe the ends of a number's range.
    ranges = {(int(low), int(high)) for low, high in _RANGE.findall(text)}
    is_sparse = 2 * len(labels) < max(labels) - min(labels)
    return {} if is_sparse and (min(labels), max(labels)) in ranges else labels


def _strip_label(label: str) -> str:
    """Strip separators from a label, and the bracket that closes a list such as `(0: a, 1: b)`."""
    label = label.strip(" /.")
    is_unbalanced = label.count(")") + label.count("]") > label.count("(") + label.count("[")
    return label[:-1].rstrip() if is_unbalanced and label.endswith((")", "]")) else label


_NEGATIVE: Final = rf"[\[(]? ?[-\u2212–] ?(?=[0.,]*[1-9]){NUMERAL}"
_NEGATIVE_RANGE: Final = re.compile(
    rf"(?:^|[;:] ?|(?=[\[(])){_NEGATIVE} ?[^\s\d]{{0,3}} ?(?:\.\.+|…|~|to|bis|[-–]) ?\+?[0-9]"
)


def has_negative_minimum(minimum: str, notes: str) -> bool:
    """Return whether a minimum is negative, or the notes have a range such as `-20...100`."""
    return bool(
        re.match(rf"{_NEGATIVE}|(?:±|\+/?-) ?[0-9]", minimum) or _NEGATIVE_RANGE.search(notes)
    )


def mentions_bits(text: str) -> bool:
    """Return whether `text` mentions individual bits."""
    return re.search(r"\bbit(?:s:?)? ?[0-9]", text, re.IGNORECASE) is not None


def flags_of(text: str) -> dict[int, str]:
    """Parse a list of bit flags, such as `Bit0: alarm; Bit1: running`.

    The result is empty if a bit is listed twice (as for two bytes), or if a single bit is merely
    mentioned in a sentence.
    """
    listed = [(int(number), name) for number, _, name in _FLAG.findall(text) if int(number) < 64]
    flags = {number: _strip_label(name) for number, name in listed}
    is_list = len(listed) > 1 or any(sign for _, sign, _ in _FLAG.findall(text))
    return flags if is_list and len(flags) == len(listed) else {}


def missing_sentinel_of(text: str) -> int | None:
    """Find the sentinel for a missing value, as in `0xFFFF = invalid`."""
    match = re.search(
        r"(0x[0-9a-f]{2,16})\W{0,5}(?:means |is )?"
        r"(?:invalid|not (?:avail|impl|valid|supp)|nan\b|n/a)",
        text,
        re.IGNORECASE,
    )
    return int(match[1], 16) if match else None
