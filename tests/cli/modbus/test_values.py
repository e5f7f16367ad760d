# SPDX-License-Identifier: Apache-2.0
"""Parsing of values, scripts, faults and ranges on the command line."""

from __future__ import annotations

from datetime import date, datetime
from types import SimpleNamespace
from typing import Any

import click
import pytest

from heliograph._cli.modbus.register_arguments import parse_ranges, schema_of_addresses
from heliograph._cli.modbus.serving import parse_fault
from heliograph._cli.modbus.values import format_value, parse_script
from heliograph.modboss._schemas.value_parsing import parse_for_mapping, parse_value
from heliograph.modboss.codecs._codec_lookup import NAMES
from heliograph.modboss.virtual import (
    ApplyAfter,
    Close,
    Corrupt,
    Cut,
    Delay,
    Early,
    Garbage,
    InjectedFault,
    Refuse,
    Reset,
    RevertAfter,
    Round,
    Script,
    Silence,
    WrongCount,
    WrongTransaction,
    WrongUnit,
)
from tests.support.codec_samples import codec_sample

NOON = "2026-01-02T12:00:00"


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("21", 21),
        ("-3", -3),
        ("0x1F", 31),
        ("21.5", 21.5),
        ("1e3", 1000.0),
        ("true", True),
        ("Off", False),
        ("null", None),
        ("[1, 2]", [1, 2]),
        ('"21"', "21"),
        ("Keller", "Keller"),
        ("", ""),
        ("2026-01-01", "2026-01-01"),
    ],
)
def test_value_type_is_inferred_from_the_text(text: str, value: Any) -> None:
    assert (parse_value(text), type(parse_value(text))) == (value, type(value))


@pytest.mark.parametrize(
    ("spec", "text", "value"),
    [
        ("coil:1", "1", True),
        ("coil:1", "0", False),
        ("coil:1", "on", True),
        ("coil:1:raw", "1", 1),
        ("holding:1:uint16", "1", 1),
        ("holding:1:uint16", "hot", "hot"),
        ("holding:1:uint16", "08", 8),
        ("holding:1:float32", ".5", 0.5),
        ("holding:1:float32", "+1.5", 1.5),
        ("holding:1:float32", "nan", "nan"),
        ("holding:1:4:utf8", "08", "08"),
        ("holding:1:4:utf8", "1", "1"),
        ("holding:1:4:utf8", "21.5", "21.5"),
        ("holding:1:4:utf8", "true", "true"),
        ("holding:1:date", "2026-01-02", date(2026, 1, 2)),
        ("holding:1:datetime", NOON, datetime.fromisoformat(NOON)),
    ],
)
def test_text_is_parsed_for_the_mappings_codec(spec: str, text: str, value: Any) -> None:
    mapping = schema_of_addresses([spec]).mappings[spec]

    assert parse_for_mapping(mapping, text) == value
    assert type(parse_for_mapping(mapping, text)) is type(value)


def test_text_stays_a_string_if_a_custom_codec_raises_type_error() -> None:
    mapping: Any = SimpleNamespace(codec=None, encode=len)  # a number has no length

    assert parse_for_mapping(mapping, "12") == "12"


@pytest.mark.parametrize("name", NAMES)
def test_formatted_values_can_be_written_back(name: str) -> None:
    mapping, value = codec_sample(name)
    text = format_value(value).strip('"')  # a shell also removes the quotes
    written = parse_for_mapping(mapping, text)

    assert mapping.decode(mapping.encode(written)) == value


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("steps(1, 2.5, 'x')", [1, 2.5, "x", "x"]),
        ("steps(1, 2, cycle=True)", [1, 2, 1, 2]),
    ],
)
def test_steps_script_is_parsed(text: str, values: list[Any]) -> None:
    script = parse_script(text)

    assert isinstance(script, Script)
    assert [script.at(0, reads) for reads in range(4)] == values


def test_sine_and_ramp_scripts_are_parsed() -> None:
    sine, ramp = map(parse_script, ("sine(20, 5, 60)", "ramp(0, 10, 60, repeat=True)"))

    assert sine is not None
    assert sine.at(15, 0) == pytest.approx(25)
    assert ramp is not None
    assert ramp.at(90, 0) == pytest.approx(5)


@pytest.mark.parametrize("text", ["sin(1)", "steps", "steps(1", "21", "ramp"])
def test_non_script_text_is_not_parsed_as_a_script(text: str) -> None:
    assert parse_script(text) is None


@pytest.mark.parametrize(
    "text",
    [
        "sine(1)",
        "steps()",
        "ramp(0, 1, 0)",
        "steps(open('x'))",
        "steps(1)(2)",
        "sine(1 2)",
        "steps(1)+steps(2)",
    ],
)
def test_invalid_script_is_rejected(text: str) -> None:
    with pytest.raises(click.UsageError, match="is not a script"):
        parse_script(text)


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("refuse=6", Refuse(6)),
        ("refuse=illegal_data_address", Refuse(2)),
        ("silence", Silence()),
        ("delay=0.5", Delay(0.5)),
        ("wrong-unit", WrongUnit()),
        ("wrong-unit=9", WrongUnit(9)),
        ("wrong-transaction=2", WrongTransaction(2)),
        ("wrong-count=3", WrongCount(3)),
        ("number=0", WrongTransaction(number=0)),
        ("answer-and-close", Close(answered=True)),
        ("early=2.5", Early(2.5)),
        ("apply-after=3", ApplyAfter(3)),
        ("round=0.5", Round(0.5)),
        ("revert-after=0", RevertAfter(0)),
        ("corrupt", Corrupt()),
        ("corrupt=4", Corrupt(4)),
        ("cut=9", Cut(9)),
        ("garbage=00ff", Garbage(b"\x00\xff")),
        ("close", Close()),
        ("reset", Reset()),
    ],
)
def test_fault_keywords_are_parsed(text: str, fault: InjectedFault) -> None:
    assert parse_fault(text) == ((fault,), {})


def test_if_partial_clause_selects_incomplete_blocks() -> None:
    _, conditions = parse_fault("refuse=2 for a,b if partial")
    assert conditions == {"names": ["a", "b"], "partial": True}
    with pytest.raises(click.BadParameter, match="use if partial"):
        parse_fault("refuse=2 if whole")


def test_fault_clauses_select_requests() -> None:
    assert parse_fault("delay=0.5+refuse=6 for a,b on writes at 3-5,9 times 2") == (
        (Delay(0.5), Refuse(6)),
        {"names": ["a", "b"], "only": "write", "calls": {3, 4, 5, 9}, "times": 2},
    )
    _, conditions = parse_fault("  silence   every   10 ")
    assert [number for number in range(1, 31) if number in conditions["calls"]] == [10, 20, 30]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("explode", "'explode' is not a fault; choose from refuse, silence"),
        ("refuse", "refuse needs a value"),
        ("refuse=0", "code 0 is out of range"),
        ("refuse=later", "'later' is not a number"),
        ("silence=1", "silence takes no value"),
        ("garbage=xy", "'xy' is not hexadecimal"),
        ("silence on holidays", "invalid clause 'on holidays'"),
        ("silence sometimes", "invalid clause 'sometimes'"),
        ("silence at noon", "'noon' is not a number"),
        ("silence at 1-9999999", "is too large"),
        ("silence at", "invalid clause 'at'"),
    ],
)
def test_invalid_fault_is_rejected(text: str, message: str) -> None:
    with pytest.raises(click.BadParameter) as raised:
        parse_fault(text)
    assert message in raised.value.message


def test_ranges_are_grouped_by_object_type() -> None:
    assert parse_ranges(["holding:0-9", "coil:5", "holding:20:3"]) == {
        "holding_register": [range(10), range(20, 23)],
        "coil": [range(5, 6)],
    }
    with pytest.raises(click.UsageError, match="is not a valid address"):
        parse_ranges(["holding:0-9:uint16:scale=2"])
    for spec in ("holding:0-65536", "holding:9-8", "holding:65535:2", "coil:5:0"):
        with pytest.raises(click.UsageError, match="is not a range of addresses"):
            parse_ranges([spec])


def test_range_without_a_count_has_the_size_of_its_codec() -> None:
    assert parse_ranges(["holding:4:float32"]) == {"holding_register": [range(4, 6)]}


@pytest.mark.parametrize(("first", "last"), [("at 3", "every 10"), ("every 10", "at 3")])
def test_fault_clause_that_replaces_another_prints_a_warning(first, last, capsys) -> None:
    expected = parse_fault(f"silence {last}")
    assert not capsys.readouterr().err

    assert parse_fault(f"silence {first} {last}") == expected
    assert "only the last" in capsys.readouterr().err
