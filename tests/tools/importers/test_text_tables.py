# SPDX-License-Identifier: Apache-2.0
"""Whitespace-aligned tables, such as text copied from a PDF."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from heliograph._tools.importers.proposed_device_file import propose
from heliograph._tools.importers.sheets import TableError
from tests.modboss.support import write_file

if TYPE_CHECKING:
    from pathlib import Path

    from heliograph._tools.importers.proposed_device_file import Proposal


def proposed(folder: Path, text: str) -> Proposal:
    return propose(write_file(folder, "meter.txt", text))


def test_headings_may_span_several_lines(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Table 4    Measured values of the meter
Register   Physical   Length      Variable       Data
address    address    (words)     and unit       format

 300001      0000h       2        V L1-N         INT32
 300003      0002h       2        kW L1          INT32
""",
    )

    assert [
        (mapping["address"], mapping["codec"], mapping.get("unit")) for mapping in proposal.mappings
    ] == [
        (0, "int32", "V"),
        (2, "int32", "kW"),
    ]


@pytest.mark.parametrize(
    "text",
    [
        "Address   Name    Multiplier   Default\n100       Inlet   0.1\n101       Outlet  0.1\n",
        "Address   Name    Divisor  Multiplier\n100       Inlet            0.1\n",
        "Address   Name    Multiplier\n100       Inlet              0.1\n",
    ],
    ids=["after", "before", "misaligned"],
)
def test_only_an_empty_column_is_kept_apart_from_its_neighbor(tmp_path: Path, text: str) -> None:
    proposal = proposed(tmp_path, text)

    assert proposal.mappings[0]["scale"] == 0.1
    assert not proposal.unused


def test_wrapped_line_continues_the_previous_row(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Address   Name          Type    Remarks
40010     State of      U16     0: off
          the pump              1: on
40011     Flow          U16     l/min
""",
    )

    assert proposal.mappings[0]["enum"] == {0: "off", 1: "on"}
    assert not proposal.review_notes


def test_line_between_two_rows_is_reported(tmp_path: Path) -> None:
    # Here, cells are centered vertically, so a row starts above its address.
    proposal = proposed(
        tmp_path,
        """
Address   Name          Type    Remarks
40010     Flow          U16
                                0: off
40011     Pump          U16     1: on
                                2: fault
40012     Level         U16     mm
""",
    )

    assert [mapping.get("enum") for mapping in proposal.mappings] == [None, None, None]
    assert proposal.review_notes == {
        "flow": "whether '0: off' belongs to it",
        "pump": "whether '0: off', '2: fault' belongs to it",
        "level": "whether '2: fault' belongs to it",
    }


def test_remark_that_may_span_rows_is_reported(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Address   Name          Type    Remarks
10        Voltage L1    U16
11        Voltage L2    U16     Value weight: Volt*10
12        Voltage L3    U16
""",
    )

    assert [mapping.get("scale") for mapping in proposal.mappings] == [None, 0.1, None]
    assert proposal.review_notes == dict.fromkeys(
        ["voltage_l1", "voltage_l3"], "the scale, since a remark may belong to several rows"
    )


@pytest.mark.parametrize("between", ["\n\n7\n", "\f"])
def test_pages_have_separate_column_positions(between: str, tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        f"""
Address   Name            Type     Unit   Scale
10        Grid voltage    U16      V      0.1
11        Current         U16      A      0.01
{between}
  12    Frequency     U16    Hz    0.01
  13    Power         S16    W     10
{between}
  State   1   2
""",
    )

    assert [
        (mapping["address"], mapping["unit"], mapping["scale"]) for mapping in proposal.mappings
    ] == [
        (10, "V", 0.1),
        (11, "A", 0.01),
        (12, "Hz", 0.01),
        (13, "W", 10),
    ]
    assert [omission.partition(": ")[2] for omission in proposal.left_out] == [
        "'State 1 2' has no matching header"
    ]


def test_unseparated_columns_are_rejected_with_a_hint(tmp_path: Path) -> None:
    with pytest.raises(TableError, match="in plain text, commas, semicolons, tabs or several "):
        proposed(tmp_path, "Address Name Type\n10 Grid voltage U16\n11 Current U16\n")


def test_single_space_may_separate_headings(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Address Format   RD/WR   Unit     Note
19000   FLOAT    RD      V        Voltage L1-N
19002   FLOAT    RD      A        Current L1
""",
    )

    assert [(mapping["address"], mapping["codec"]) for mapping in proposal.mappings] == [
        (19000, "float32"),
        (19002, "float32"),
    ]


def test_table_is_found_among_code_and_prose(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
The battery is charged by code 4, with a float of 14 V: no function 2.
static char table[] = {
0x00, 0xC0, 0xC1, 0x01, 0xC3, 0x03, 0x02, 0xC2,
0xC6, 0x06, 0x07, 0xC7, 0x05, 0xC5, 0xC4, 0x04 };

1   Error        see below
2   Time-out     see below

Register
              Content           Size      Data type     Unit
Address
                                                        Positive: charging
  10          Current           2 byte    R/INT16       10mA
  11          Level             2 byte    R/UINT16      %
""",
    )

    assert [
        (mapping["type"], mapping["address"], mapping["codec"], mapping["unit"])
        for mapping in proposal.mappings
    ] == [("holding_register", 10, "int16", "A"), ("holding_register", 11, "uint16", "%")]


def test_name_that_starts_above_its_address_is_reported(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Address   Name          Type    Unit
10        Level         U16     mm
          Delay of
11                      U16     s
          the pump
120 Flow                U16     l/h
13
""",
    )

    assert [(mapping["name"], mapping["address"]) for mapping in proposal.mappings] == [
        ("level", 10),
        ("delay_of", 11),
        ("flow", 120),
    ]
    assert proposal.review_notes["delay_of"] == "whether 'Delay of', 'the pump' belongs to it"
    assert proposal.left_out == ["meter, row 8: '13' has nothing but an address"]


def test_page_with_fewer_columns_is_reported(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Address   Name            Type     Unit   Remarks
10        Grid voltage    U16      V      L1
11        Current         U16      A      L1
\f
 12       Frequency       U16      Hz
 13       Power           S16      W
""",
    )

    assert proposal.review_notes == dict.fromkeys(
        ["frequency", "active_power"], "whether its cells are in the right columns"
    )


def test_codes_in_a_decimal_column_are_not_addresses(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Address   Name            Type
10        Grid voltage    U16
E12       Overheated      see
11        Current         U16
""",
    )

    assert [mapping["address"] for mapping in proposal.mappings] == [10, 11]


FIRST_PAGE = """
Name                   Unit     Format        Address        Registers      Access     Remarks
Rated power            1W       UInt          102            1              R          nameplate
Rated current          0.1A     UInt          103            1              R          nameplate
\f"""


@pytest.mark.parametrize(
    ("row", "scale"),
    [
        ("Effective grid voltage      0.1V     Int    202   1   R", 0.1),
        ("Output mode    Int    202   1   R   see below", None),
    ],
)
def test_moved_page_with_an_empty_column_is_imported(row, scale, tmp_path: Path) -> None:
    proposal = proposed(tmp_path, FIRST_PAGE + row)

    mapping = proposal.mappings[-1]
    assert (mapping["address"], mapping["codec"], mapping.get("scale")) == (202, "int16", scale)
    assert "right columns" in proposal.review_notes[mapping["name"]]


@pytest.mark.parametrize("row", ["Output mode    Int    202", "Overheated   3   1   see below"])
def test_moved_page_is_omitted_if_its_columns_are_ambiguous(row, tmp_path: Path) -> None:
    proposal = proposed(tmp_path, FIRST_PAGE + row)

    assert [mapping["address"] for mapping in proposal.mappings] == [102, 103]
    assert "no matching header" in proposal.left_out[0]


def test_unit_that_merged_into_the_type_column_is_reported(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path, "Address   Name    Type\n10        Mode    U16\n11        Load    0.1A Int\n"
    )

    assert "0.1A Int" in proposal.review_notes["load"]
