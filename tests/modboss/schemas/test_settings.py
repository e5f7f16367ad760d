# SPDX-License-Identifier: Apache-2.0
"""Device-wide schema settings, in a class and in each file format."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import (
    AsyncDevice,
    Device,
    OptionError,
    Schema,
    SchemaError,
    holding_register,
    input_register,
)
from heliograph.modboss._schemas.settings import Connection
from heliograph.modboss._transports import Tcp, transport_from_url
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.modboss.support import write_file

pytestmark = pytest.mark.usefixtures("quiet_pymodbus")

YAML = """\
schema: Meter
max_batch_reads: 80
word_order: little
missing: .nan
first_address: 40001
connection: {unit: 3, port: 1502, spacing: 0.05, connect_delay: 1, timeout: 5, close_after: 10}
about: {maker: Example, tried_on: [two of them]}
_anything: {that: is written here}
holding_registers:
  power: {address: 40001, codec: float32, unit: W, sources: [the manual]}
  energy: {address: 40003, codec: uint32, _doubt: Wh or kWh}
input_registers:
  state: {address: 30001, enum: {0: off}, unlisted: number, missing: [0xFFFF, 0xFFFE]}
"""

TOML = """\
schema = "Meter"
max_batch_reads = 80
word_order = "little"
missing = nan
first_address = 40001
_anything = 5

[connection]
unit = 3
port = 1502
spacing = 0.05
connect_delay = 1
timeout = 5
close_after = 10

[about]
maker = "Example"
tried_on = ["two of them"]

[holding_registers]
power = {address = 40001, codec = "float32", unit = "W", sources = ["the manual"]}
energy = {address = 40003, codec = "uint32", _doubt = "Wh or kWh"}

[input_registers.state]
address = 30001
enum = {0 = "off"}
unlisted = "number"
missing = [0xFFFF, 0xFFFE]
"""

CSV = """\
The registers of our meter,,
schema,Meter
max batch reads,80
word_order,little
missing,nan
first_address,40001
connection,unit=3;port=1502;spacing=0.05;connect_delay=1;timeout=5;close_after=10
about,maker=Example

name,type,address,codec,unit,sources,enum,unlisted,missing,_doubt
power,holding_register,40001,float32,W,the manual,,,,
energy,holding_register,40003,uint32,,,,,,Wh or kWh
state,input_register,30001,,,,0=off,number,0xFFFF;0xFFFE,
"""


class Meter(
    Schema,
    max_batch_reads=80,
    word_order="little",
    missing=math.nan,
    first_address=40001,
    connection={
        "unit": 3,
        "port": 1502,
        "spacing": 0.05,
        "connect_delay": 1,
        "timeout": 5,
        "close_after": 10,
    },
    about={"maker": "Example"},
):
    power = holding_register(40001, "float32", unit="W")
    energy = holding_register(40003, "uint32")
    state = input_register(30001, enum={0: "off"}, unlisted="number", missing=[0xFFFF, 0xFFFE])


@pytest.fixture(params=["class", "yaml", "toml", "csv"])
def meter(request: pytest.FixtureRequest, tmp_path: Path) -> type[Schema]:
    if request.param == "class":
        return Meter
    text = {"yaml": YAML, "toml": TOML, "csv": CSV}[request.param]
    return Schema.from_file(write_file(tmp_path, f"x.{request.param}", text))


def test_class_and_file_formats_yield_the_same_settings(meter: type[Schema]) -> None:
    settings, mappings = meter.schema_settings, meter.mappings

    assert meter.schema_name == "Meter"
    assert settings.connection == Connection(3, 1502, 5, 0.05, 1, 10)
    assert settings.about["maker"] == "Example"
    assert meter.read_limits == {
        "holding_register": 80,
        "input_register": 80,
        "coil": 2000,
        "discrete_input": 2000,
    }
    assert {name: each.starting_address for name, each in mappings.items()} == {
        "power": 0,
        "energy": 2,
        "state": 0,
    }
    assert mappings["power"].decode([0, 0x7FC0]) is None
    assert mappings["energy"].decode([1, 0]) == 1
    assert [mappings["state"].decode([each]) for each in (0, 7, 0xFFFF, 0xFFFE)] == [
        "off",
        7,
        None,
        None,
    ]


def test_device_arguments_override_connection_defaults(meter: type[Schema]) -> None:
    usual = AsyncDevice(meter, Tcp("127.0.0.1"))
    other = AsyncDevice(meter, Tcp("127.0.0.1"), 7, connect_delay=0, close_after=0)

    assert (usual.unit.device_id, usual.link.connect_delay, usual.link.close_after) == (3, 1, 10)
    assert (other.unit.device_id, other.link.connect_delay, other.link.close_after) == (7, 0, 0)


def test_device_uses_the_unit_id_of_its_schema() -> None:
    schema = Schema.from_mappings(
        "Meter", [{"name": "a", "type": "coil", "address": 1}], connection={"unit": 3}
    )
    with (
        VirtualServer(VirtualDevice(schema, {"a": 1}, unit=3)) as server,
        Device(schema, server.transport) as device,
    ):
        assert device.read("a") == 1


def test_connect_delay_belongs_to_a_shared_link() -> None:
    link = AsyncDevice(Meter, Tcp("127.0.0.1")).link

    assert AsyncDevice(Meter, link).link.connect_delay == 1
    with pytest.raises(OptionError, match="pass them to the Link"):
        AsyncDevice(Meter, link, connect_delay=2)


def test_subclass_inherits_settings_except_first_address() -> None:
    class Newer(Meter, connection={"unit": 4}, first_address=0):
        factor = holding_register(10, "float32")

    connection = Newer.schema_settings.connection
    assert (connection.unit, connection.port) == (4, 1502)
    # The base's address numbering doesn't apply to new fields.
    assert (Newer.mappings["power"].starting_address, Newer.mappings["factor"].addresses) == (
        0,
        range(10, 12),
    )


def test_tcp_url_without_a_port_uses_the_default() -> None:
    ports = [
        transport_from_url(url, 1502).port  # type: ignore[union-attr]
        for url in ("127.0.0.1", "127.0.0.1:502", "tls://127.0.0.1")
    ]

    assert ports == [1502, 502, 802]


@pytest.mark.parametrize(
    ("first", "address"), [(0, 10), (1, 11), (40001, 40011), (400001, 400011), (None, 10)]
)
def test_first_address_converts_to_protocol_addresses(first: int | None, address: int) -> None:
    rows = [
        {"name": "a", "type": "holding_register", "address": address},
        {"name": "b", "type": "holding_register", "address": range(address + 1, address + 3)},
        {"name": "c", "type": "holding_register", "address": [address + 4, address + 3]},
    ]

    schema = Schema.from_mappings("x", rows, first_address=first)

    assert [mapping.addresses for mapping in schema.mappings.values()] == [
        range(10, 11),
        range(11, 13),
        range(13, 15),
    ]


def test_first_address_can_differ_by_object_type() -> None:
    schema = Schema.from_mappings(
        "x",
        [
            {"name": "a", "type": "holding_register", "address": 40000},
            {"name": "b", "type": "coil", "address": 5, "notes": "for people", "_x": 1},
        ],
        first_address={"holding_registers": 40000},
    )

    assert [mapping.starting_address for mapping in schema.mappings.values()] == [0, 5]


def test_hex_address_column_needs_no_prefix(tmp_path: Path) -> None:
    text = """\
name,type,Address (hex),codec
a,holding_register,0010,uint16
b,holding_register,1F..20,uint32
c,holding_register,0x0A,uint16
d,holding_register,5h,uint16
"""

    schema = Schema.from_file(write_file(tmp_path, "x.csv", text))

    assert [mapping.starting_address for mapping in schema.mappings.values()] == [0x10, 0x1F, 10, 5]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"missing": 5}, "missing is 5; the only schema-wide sentinel is NaN"),
        ({"first_address": 7}, "first_address is 7; expected 0, 1, 40001 or 400001"),
        ({"first_address": 30001}, "use 40001, which also covers"),
        ({"first_address": 100001}, "use 400001, which also covers"),
        ({"first_address": {"coil": 7}}, "first_address is {'coil': 7}; expected 0"),
        ({"connection": 5}, "connection is 5; expected a mapping such as {'unit': 1}"),
        ({"connection": {"unti": 1}}, "connection has no 'unti'; did you mean 'unit'"),
        ({"connection": {"unit": 256}}, "connection: unit is 256; it must be an integer from 0"),
        ({"connection": {"spacing": -1}}, "connection: spacing is -1; expected seconds from 0 to"),
        ({"connection": {"timeout": math.nan}}, "connection: timeout is nan; expected seconds"),
        ({"about": 5}, "about is 5; expected a mapping of notes"),
    ],
    ids=repr,
)
def test_invalid_setting_is_rejected(options: dict[str, Any], text: str) -> None:
    with pytest.raises(SchemaError) as caught:
        Schema.from_mappings("x", [], **options)

    assert text in str(caught.value)


def test_address_below_first_address_is_rejected() -> None:
    rows = [{"name": "a", "type": "holding_register", "address": 5}]
    with pytest.raises(SchemaError, match="start at first_address"):
        Schema.from_mappings("x", rows, first_address=40001)


def test_invalid_setting_is_reported_by_line(tmp_path: Path) -> None:
    yaml = "connection:\n  unit: 1\n  spacing: x\nabout: 5\n"
    with pytest.raises(SchemaError) as caught:
        Schema.from_file(write_file(tmp_path, "x.yaml", yaml))
    assert [str(each.where)[-6:] for each in caught.value.faults] == ["yaml:3", "yaml:4"]

    table = '"a" title\nword_order,up\nname,type,address\na,coil,1\n'
    with pytest.raises(SchemaError, match=r"x\.csv:2: word_order is 'up'; it must be"):
        Schema.from_file(write_file(tmp_path, "x.csv", table))


def test_misspelled_csv_option_is_not_taken_for_a_title(tmp_path: Path) -> None:
    table = "word oder of our meter,little\nwrod_order,little\nname,type,address\na,coil,1\n"

    with pytest.raises(SchemaError, match=r"x\.csv:2: there is no option 'wrod_order'; did you"):
        Schema.from_file(write_file(tmp_path, "x.csv", table))


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("a = ", "invalid TOML: "),
        ("word_order = 5", "word_order is 5; it must be 'big' or 'little'"),
        ("[coils]\na = {address = 70000}", "mapping 'a': address 70000 is outside"),
    ],
)
def test_invalid_toml_is_rejected_with_its_cause(text: str, fault: str, tmp_path: Path) -> None:
    with pytest.raises(SchemaError) as caught:
        Schema.from_file(write_file(tmp_path, "x.toml", text))

    assert fault in str(caught.value)


def test_missing_toml_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(SchemaError, match="cannot be read: No such file"):
        Schema.from_file(tmp_path / "x.toml")
