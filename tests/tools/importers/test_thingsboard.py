# SPDX-License-Identifier: Apache-2.0
"""The Modbus connector of ThingsBoard's gateway. Expected values are what release 3.8.5 gives."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from heliograph._tools.importers.thingsboard import read
from tests.tools.importers.support import decode_registers

FILE = Path("modbus.json")


def value(tag: str, kind: str, address: Any, count: int = 1, **more: Any) -> dict[str, Any]:
    given = {"tag": tag, "type": kind, "functionCode": 3, "objectsCount": count, "address": address}
    return {**given, **more}


def slave(*values: dict[str, Any], **more: Any) -> dict[str, Any]:
    reached = {"host": "127.0.0.1", "port": 1502, "type": "tcp", "method": "socket"}
    return {**reached, "unitId": 7, "deviceName": "hall", "timeseries": [*values], **more}


@pytest.mark.parametrize(
    ("octets", "words", "small", "wide"),
    [
        ("BIG", "BIG", 0x0102, 0x01020304),
        ("BIG", "LITTLE", 0x0102, 0x03040102),
        ("LITTLE", "BIG", 0x0201, 0x02010403),
        ("LITTLE", "LITTLE", 0x0201, 0x04030201),
        (None, None, 0x0201, 0x04030201),  # LITTLE is the default
    ],
)
def test_byte_and_word_orders_are_imported(
    octets: str | None, words: str | None, small: int, wide: int
) -> None:
    orders = {"byteOrder": octets, "wordOrder": words}
    device = slave(
        value("small", "16int", 0),
        value("wide", "32uint", 0, 2),
        value("half", "8int", 0),
        value("long", "long", 0, 2, divider=10),
        value("text", "string", 2, 2),
        **{key: order for key, order in orders.items() if order},
    )
    text = json.dumps({"master": {"slaves": [device]}}, indent="\t")
    (imported,) = read(text, FILE) or []
    assert (imported.name, imported.address, imported.unit) == ("hall", "tcp://127.0.0.1:1502", 7)
    assert decode_registers(imported, {0: 0x0102, 1: 0x0304, 2: 0x4142, 3: 0x4344}) == {
        "small": small,
        "wide": wide,
        "half": 1,
        "long": wide / 10,
        "text": "ABCD",
    }


def test_bits_states_and_ranges() -> None:
    device = slave(
        value("relay", "bits", 3, functionCode=1),
        value("fourth", "bits", 0, 8, functionCode=2, bit=3),
        value("state", "16uint", 0, variants={"5": "on"}),
        value("row_${address}", "16uint", "10-12"),
        value("flag", "bits", 0),
        byteOrder="BIG",
        pollPeriod=5000,
        attributes=[value("state", "16uint", 1, byteOrder="LITTLE")],
        rpc=[value("setState", "16uint", 0, functionCode=6)],
    )
    (imported,) = read(json.dumps({"master": {"slaves": [device]}}, indent=2), FILE) or []
    assert decode_registers(imported, {0: 5, 1: 9, 3: 1, 10: 100, 12: 102}) == {
        "attributes state": 9,
        "relay": True,
        "fourth": True,
        "timeseries state": "on",
        "row_10": 100,
        "row_11": 0,
        "row_12": 102,
    }
    assert imported.intervals["relay"] == 5
    assert [omission.split(": ")[1] for omission in imported.left_out] == ["flag", "rpc"]
    (remark,) = imported.remarks
    assert "byteOrder LITTLE" in remark


def test_legacy_format_has_per_value_orders() -> None:
    server = {"type": "serial", "method": "rtu", "port": "/dev/ttyUSB0", "baudrate": 9600}
    device = {
        "unitId": 1,
        "deviceName": "old",
        "timeseriesPollPeriod": 1000,
        "timeseries": [{**value("x", "long", 4, byteOrder="BIG"), "registerCount": 1}],
    }
    del device["timeseries"][0]["objectsCount"]
    text = json.dumps({"server": {**server, "devices": [device]}}, indent=2)
    (imported,) = read(text, FILE) or []
    assert imported.address == "rtu:///dev/ttyUSB0?baudrate=9600"
    assert decode_registers(imported, {4: 0x0102}) == {"x": 0x0102}
    assert imported.intervals == {"x": 1}


def test_unrelated_files_are_not_recognized() -> None:
    assert read('{"devices": [{"name": "x"}]}', FILE) is None
    assert read("a: 1", FILE) is None


def test_tag_templates_delays_and_decoding_differences_are_handled() -> None:
    ranged = value("t${unitId}_${address}", "32int", "4-5", 2, wordOrder="BIG")
    given = slave(ranged, uplink_converter="Mine", delayBetweenRequestsMs=50)
    (device,) = read(json.dumps({"master": {"slaves": [given]}}), FILE) or []
    assert [mapping["name"] for mapping in device.mappings] == ["t7_4"]
    assert device.intervals == {"t7_4": 5}
    assert device.options == {"connection": {"spacing": 0.05}}
    assert (
        "has the wordOrder BIG, but release 3.8 of the gateway uses the device's LITTLE"
        in device.remarks[0]
    )
    assert device.left_out[0].startswith("line 1: uplink_converter is Mine: ")


def test_connection_settings_are_imported_and_unused_keys_reported() -> None:
    keys = {"type": "udp", "method": "rtu", "timeout": 35, "pollPeriod": 2500.0, "retries": True}
    device = slave(value("a", "16int", 0, offset=3), **keys, handleLocalEcho=True)
    (imported,) = read(json.dumps({"master": {"slaves": [device]}}), FILE) or []
    assert imported.address == "udp://127.0.0.1:1502?framing=rtu"
    assert (imported.options["connection"], imported.intervals) == ({"timeout": 35}, {"a": 2.5})
    assert [omission.split(": ")[1] for omission in imported.left_out] == [
        "offset",
        "handleLocalEcho",
    ]


def test_bit_of_an_address_range_is_omitted():
    coils = {"tag": "a", "type": "bits", "functionCode": 1, "address": "1-4", "bit": 0}
    text = json.dumps({"master": {"slaves": [{"unitId": 1, "timeseries": [coils]}]}})
    (device,) = read(text, Path("modbus.json"))
    assert "'1-4'" in device.left_out[0]
