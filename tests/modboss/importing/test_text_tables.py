# SPDX-License-Identifier: Apache-2.0
"""Tables that were copied from PDFs: spaces divide their columns."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from heliograph.modboss.importing.proposed_device_file import propose
from heliograph.modboss.importing.sheets import TableError
from tests.modboss.support import write_file

if TYPE_CHECKING:
    from pathlib import Path

    from heliograph.modboss.importing.proposed_device_file import Proposal


def proposed(folder: Path, text: str) -> Proposal:
    return propose(write_file(folder, "meter.txt", text))


def test_headings_may_take_several_lines(tmp_path: Path) -> None:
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

    assert [(each["address"], each["codec"], each.get("unit")) for each in proposal.mappings] == [
        (0, "int32", "V"),
        (2, "int32", "kW"),
    ]


def test_a_line_goes_on_with_the_row_above(tmp_path: Path) -> None:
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


def test_a_line_that_may_be_of_either_row_is_named(tmp_path: Path) -> None:
    # Here, the texts of a row are centred: its first line stands above its address.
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

    assert [each.get("enum") for each in proposal.mappings] == [None, None, None]
    assert proposal.review_notes == {
        "flow": "whether '0: off' belongs to it",
        "pump": "whether '0: off', '2: fault' belongs to it",
        "level": "whether '2: fault' belongs to it",
    }


def test_a_remark_may_be_of_several_rows(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Address   Name          Type    Remarks
10        Voltage L1    U16
11        Voltage L2    U16     Value weight: Volt*10
12        Voltage L3    U16
""",
    )

    assert [each.get("scale") for each in proposal.mappings] == [None, 0.1, None]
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

    assert [(each["address"], each["unit"], each["scale"]) for each in proposal.mappings] == [
        (10, "V", 0.1),
        (11, "A", 0.01),
        (12, "Hz", 0.01),
        (13, "W", 10),
    ]
    assert [each.partition(": ")[2] for each in proposal.left_out] == [
        "'State 1 2' has no matching header"
    ]


def test_columns_that_nothing_divides_are_refused_with_the_fix(tmp_path: Path) -> None:
    with pytest.raises(TableError, match="in plain text, commas, semicolons, tabs or several "):
        proposed(tmp_path, "Address Name Type\n10 Grid voltage U16\n11 Current U16\n")


def test_a_single_space_may_divide_headings(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Address Format   RD/WR   Unit     Note
19000   FLOAT    RD      V        Voltage L1-N
19002   FLOAT    RD      A        Current L1
""",
    )

    assert [(each["address"], each["codec"]) for each in proposal.mappings] == [
        (19000, "float32"),
        (19002, "float32"),
    ]


def test_programs_and_sentences_beside_a_table_do_not_hide_it(tmp_path: Path) -> None:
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
        (each["type"], each["address"], each["codec"], each["unit"]) for each in proposal.mappings
    ] == [("holding_register", 10, "int16", "A"), ("holding_register", 11, "uint16", "%")]


def test_a_row_whose_name_begins_above_its_address_is_in_doubt(tmp_path: Path) -> None:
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

    assert [(each["name"], each["address"]) for each in proposal.mappings] == [
        ("level", 10),
        ("delay_of", 11),
        ("flow", 120),
    ]
    assert proposal.review_notes["delay_of"] == "whether 'Delay of', 'the pump' belongs to it"
    assert proposal.left_out == ["meter, row 8: '13' has nothing but an address"]


def test_a_page_with_fewer_columns_is_in_doubt(tmp_path: Path) -> None:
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


def test_codes_below_decimal_addresses_are_none(tmp_path: Path) -> None:
    proposal = proposed(
        tmp_path,
        """
Address   Name            Type
10        Grid voltage    U16
E12       Overheated      see
11        Current         U16
""",
    )

    assert [each["address"] for each in proposal.mappings] == [10, 11]
