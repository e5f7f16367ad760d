# SPDX-License-Identifier: Apache-2.0
"""Dumping, saving, replaying and comparing snapshots."""

from __future__ import annotations

import asyncio
import json
from array import array
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import (
    DeviceError,
    Schema,
    WrongCountError,
    coil,
    holding_register,
    input_register,
)
from heliograph.modboss._object_types import ObjectType
from heliograph.modboss.faults import IllegalDataAddressError
from heliograph.modboss.snapshot import (
    MAX_BYTES,
    Change,
    Snapshot,
    SnapshotError,
    adump,
    diff,
    dump,
)
from heliograph.modboss.virtual import VirtualDevice


class Thermostat(Schema):
    outdoor_temp = input_register(1, "signed_int")
    setpoint = holding_register(10, "unsigned_int", mode="rw")
    label = holding_register(range(11, 13), "ascii", mode="rw")
    model = holding_register(20, "unsigned_int")
    command = holding_register(30, "unsigned_int", mode="w")
    heating = coil(5, "boolean", mode="rw")


class Reader:
    """Reads a virtual device without a server."""

    def __init__(self, device: VirtualDevice) -> None:
        self._device = device
        self.calls: list[tuple[ObjectType, int, int]] = []

    def __call__(self, object_type: ObjectType, address: int, count: int) -> list[int]:
        self.calls.append((object_type, address, count))
        function = {"coil": 1, "discrete_input": 2, "holding_register": 3, "input_register": 4}
        request = self._device.admit(function[object_type], address, count, None).request
        if request.refused is not None:
            raise IllegalDataAddressError(request.refused, "read")
        return self._device.fetch(object_type, address, count)

    async def acall(self, object_type: ObjectType, address: int, count: int) -> list[int]:
        return self(object_type, address, count)


@pytest.fixture
def device() -> VirtualDevice:
    values = {"outdoor_temp": -3, "setpoint": 21, "label": "heat", "model": 7, "heating": True}
    return VirtualDevice(Thermostat, values)


OBJECTS: dict[ObjectType, dict[int, int]] = {
    "holding_register": {10: 21, 11: 0x6865, 12: 0x6174, 20: 7},
    "input_register": {1: 0xFFFD},
    "coil": {5: 1},
}


def test_dump_reads_a_schema_in_few_requests(device: VirtualDevice) -> None:
    read = Reader(device)
    snapshot = dump(Thermostat, read, source="tcp://plc:502", device_id=3)

    assert snapshot.objects == OBJECTS
    assert (snapshot.refused, snapshot.schema, snapshot.device_id) == ({}, "Thermostat", 3)
    assert read.calls == [
        ("holding_register", 10, 3),
        ("holding_register", 20, 1),
        ("input_register", 1, 1),
        ("coil", 5, 1),
    ]


def test_adump_accepts_a_coroutine_function(device: VirtualDevice) -> None:
    read = Reader(device)
    device.remove("holding_register", [20])
    snapshot = asyncio.run(adump(Thermostat, read.acall))

    assert snapshot.objects["holding_register"] == {10: 21, 11: 0x6865, 12: 0x6174}
    assert snapshot.refused == {"holding_register": (20,)}


def test_dump_of_ranges_records_rejected_addresses(device: VirtualDevice) -> None:
    snapshot = dump({"holding_register": [range(8, 22)], "coil": [range(5, 6)]}, Reader(device))

    assert snapshot.objects["holding_register"] == OBJECTS["holding_register"]
    assert snapshot.refused == {"holding_register": (8, 9, *range(13, 20), 21)}
    assert snapshot.schema is None


def test_large_range_is_split_at_the_request_limit() -> None:
    read = Reader(VirtualDevice(raw={"holding_register": {0: [0] * 300}}))
    dump({"holding_register": [range(300)]}, read)

    assert [count for _, _, count in read.calls] == [124, 124, 52]


def test_mapping_is_read_in_one_request() -> None:
    wide = Schema.from_mappings(
        "Wide",
        [
            {"name": "a", "type": "holding_register", "address": range(100)},
            {"name": "b", "type": "holding_register", "address": range(100, 130)},
        ],
    )
    read = Reader(VirtualDevice(wide))
    dump(wide, read)

    assert [count for _, _, count in read.calls] == [100, 30]


def test_other_device_errors_propagate() -> None:
    def fail(*_request: object) -> list[int]:
        raise DeviceError("busy")

    with pytest.raises(DeviceError, match="busy"):
        dump(Thermostat, fail)


def test_wrong_value_count_raises() -> None:
    with pytest.raises(WrongCountError, match="received 2 values but requested 3"):
        dump({"holding_register": [range(3)]}, lambda *_: [1, 2])


@pytest.mark.parametrize("bad", [range(5, 5), range(0, 10, 2), range(-1, 3), range(65530, 65537)])
def test_invalid_address_range_is_rejected(bad: range) -> None:
    with pytest.raises(ValueError, match="is not a range of addresses"):
        dump({"coil": [bad]}, lambda *_: [])
    with pytest.raises(ValueError, match="'coils' is not an object type"):
        dump({"coils": [range(1)]}, lambda *_: [])  # type: ignore[dict-item]  # the mistake


def test_snapshot_is_saved_as_readable_json(device: VirtualDevice, tmp_path: Path) -> None:
    device.remove("holding_register", [20])
    snapshot = dump(
        Thermostat, Reader(device), taken="2026-01-02T03:04:05+00:00", source="tcp://plc"
    )
    snapshot.save(tmp_path / "taken.json")

    assert Snapshot.load(tmp_path / "taken.json") == snapshot
    assert (tmp_path / "taken.json").read_text() == (
        "{\n"
        '  "format": "heliograph modbus snapshot",\n'
        '  "version": 1,\n'
        '  "device_id": 1,\n'
        '  "schema": "Thermostat",\n'
        '  "source": "tcp://plc",\n'
        '  "taken": "2026-01-02T03:04:05+00:00",\n'
        '  "objects": {\n'
        '    "holding_register": {"10": [21, 26725, 24948]},\n'
        '    "input_register": {"1": [65533]},\n'
        '    "coil": {"5": [1]}\n'
        "  },\n"
        '  "refused": {"holding_register": ["20-20"]}\n'
        "}\n"
    )


def cells(maximum: int) -> st.SearchStrategy[dict[int, int]]:
    return st.dictionaries(st.integers(0, 0xFFFF), st.integers(0, maximum), max_size=20).map(
        lambda drawn: dict(sorted(drawn.items()))
    )


@pytest.mark.medium
@given(
    st.fixed_dictionaries({}, optional={"holding_register": cells(0xFFFF), "coil": cells(1)}).map(
        lambda drawn: {kind: table for kind, table in drawn.items() if table}
    ),
    st.sets(st.integers(0, 0xFFFF), min_size=1).map(lambda drawn: tuple(sorted(drawn))),
)
def test_snapshot_round_trips_through_json(
    objects: dict[ObjectType, dict[int, int]], refused: tuple[int, ...]
) -> None:
    snapshot = Snapshot(objects, {"coil": refused}, device_id=9)

    assert Snapshot.loads(snapshot.dumps()) == snapshot


@pytest.mark.slow
@given(
    st.recursive(
        st.none() | st.integers() | st.text(),
        lambda inner: (
            st.dictionaries(
                st.sampled_from(
                    ["format", "version", "device_id", "objects", "refused", "coil", "1"]
                ),
                inner,
            )
            | st.lists(inner)
        ),
    )
)
def test_arbitrary_invalid_input_raises_snapshot_error(document: Any) -> None:
    if isinstance(document, dict):
        document |= {"format": "heliograph modbus snapshot", "version": 1}
    with suppress(SnapshotError):  # any other exception fails the test
        Snapshot.loads(json.dumps(document))


def json_with(**changes: Any) -> str:
    document = json.loads(Snapshot(OBJECTS).dumps()) | changes
    return json.dumps(document)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{", "x.json is not JSON: "),
        ("[" * 100_000, "x.json cannot be read: nested deeper than 64 levels"),
        (json_with().replace('"coil"', '"holding_register"'), "key 'holding_register' is repeated"),
        (json_with(object={}), "x.json has an unknown key 'object'; did you mean 'objects'?"),
        ("[]", 'x.json is not a snapshot: it has no "format"'),
        (json_with(format="?"), "is not a snapshot"),
        (json_with(version=2), "has version 2; this release reads version 1"),
        (json_with(device_id=True), "device_id is True"),
        (json_with(source=7), "source is 7; it must be a string or null"),
        (json_with(objects=[]), "objects is []; it must be an object"),
        (json_with(objects={"register": {}}), "objects: 'register' is not an object type"),
        (json_with(objects={"coil": [1]}), "objects: coil is [1]; it must be an object"),
        (json_with(objects={"coil": {"1": 1}}), "objects: coil 1: 1 is not a list of values"),
        (json_with(objects={"coil": {"65535": [1, 1]}}), "is not a list of values that fit there"),
        (
            json_with(objects={"coil": {"1": [0, 2]}}),
            "objects: coil 2 is 2; it must be from 0 to 1",
        ),
        (json_with(objects={"coil": {"-1": [1]}}), "objects: coil: '-1' is not an address"),
        (json_with(objects={"coil": {"1": [1, 1], "2": [1]}}), "objects: coil 2 appears twice"),
        (json_with(refused={"coil": "5-6"}), "refused: coil is '5-6'; it must be a list"),
        (
            json_with(refused={"coil": ["5-x"]}),
            "refused: coil: 'x' is not an address from 0 to 65535",
        ),
    ],
)
def test_invalid_file_error_names_the_problem(text: str, message: str) -> None:
    with pytest.raises(SnapshotError) as raised:
        Snapshot.loads(text, "x.json")
    assert message in str(raised.value)


@pytest.mark.medium
def test_duplicate_key_and_oversized_file_are_rejected(tmp_path: Path) -> None:
    text = json_with(objects={"coil": {"1": [0]}}).replace('"1": [0]', '"1": [0], "1": [1]')

    with pytest.raises(SnapshotError, match="key '1' is repeated in an object"):
        Snapshot.loads(text)
    path = tmp_path / "large.json"
    path.write_bytes(b" " * (MAX_BYTES + 1))
    with pytest.raises(SnapshotError, match="cannot be read: larger than the 16 MiB limit"):
        Snapshot.load(path)


def test_load_accepts_a_bom_and_utf16(tmp_path: Path) -> None:
    path = tmp_path / "taken.json"
    for encoding in ("utf-8-sig", "utf-16"):
        path.write_text(Snapshot(OBJECTS).dumps(), encoding=encoding)
        assert Snapshot.load(path).objects == OBJECTS


def test_address_rejected_in_overlapping_ranges_is_recorded_once(device: VirtualDevice) -> None:
    device.remove("holding_register", [11])
    snapshot = dump({"holding_register": [range(10, 13), range(11, 12)]}, Reader(device))

    assert snapshot.refused == {"holding_register": (11,)}


def test_virtual_device_replays_a_snapshot(device: VirtualDevice) -> None:
    device.remove("holding_register", [20])
    snapshot = dump(Thermostat, Reader(device), device_id=4)

    replayed = snapshot.virtual(Thermostat)
    assert (replayed.unit, replayed["label"], replayed["outdoor_temp"]) == (4, "heat", -3)
    assert dump(Thermostat, Reader(replayed)).objects == snapshot.objects
    assert dump(Thermostat, Reader(replayed)).refused == snapshot.refused
    assert replayed.admit(6, 30, 1, [1]).request.refused is None, "write-only ones are there"

    raw = snapshot.virtual(unit=9)
    assert raw.unit == 9
    assert {kind: table for kind, table in raw.objects().items() if table} == snapshot.objects


def test_values_decodes_complete_mappings(device: VirtualDevice) -> None:
    device.remove("holding_register", [11])
    snapshot = dump(Thermostat, Reader(device))

    assert snapshot.values(Thermostat) == {
        "outdoor_temp": -3,
        "setpoint": 21,
        "model": 7,
        "heating": True,
    }


def test_diff_reports_changes_by_name_or_address(device: VirtualDevice) -> None:
    before = dump(Thermostat, Reader(device))
    device["label"] = "heal"
    device["outdoor_temp"] = 4
    device.remove("holding_register", [20])
    after = dump(Thermostat, Reader(device))

    assert [str(change) for change in diff(before, after, Thermostat)] == [
        "label (holding_register 11 to 12): 'heat' -> 'heal'",
        "model (holding_register 20): 7 -> missing",
        "outdoor_temp (input_register 1): -3 -> 4",
    ]
    assert [str(change) for change in diff(after, before)] == [
        "holding_register 12: 24940 -> 24948",
        "holding_register 20: missing -> 7",
        "input_register 1: 4 -> 65533",
    ]
    assert diff(before, before, Thermostat) == []


def test_adjacent_unnamed_addresses_are_one_change() -> None:
    before, after = Snapshot({"coil": {1: 0, 2: 0, 4: 0}}), Snapshot({"coil": {1: 1, 2: 1, 4: 1}})

    assert diff(before, after, Thermostat) == [
        Change("coil", range(1, 3), (0, 0), (1, 1)),
        Change("coil", range(4, 5), (0,), (1,)),
    ]


def test_undecodable_values_are_reported_raw() -> None:
    before = Snapshot({"holding_register": {11: 1, 12: 2}})
    after = Snapshot({"holding_register": {11: 0x6161, 12: 0xFFFF}})

    class Strict(Schema):
        even = holding_register(range(11, 13), "even")

        @staticmethod
        def decode_even(values: Sequence[int]) -> int:
            if sum(values) % 2:
                raise ZeroDivisionError
            return sum(values)

    assert [str(change) for change in diff(before, after, Strict)] == [
        "even (holding_register 11 to 12): 1 2 -> 90464"
    ]


def test_dump_splits_rejected_blocks_between_mappings() -> None:
    class Meter(Schema):
        power = holding_register(0, "uint32")
        energy = holding_register(2, "uint32")
        optional = holding_register(4, "uint32")

    def read_whole_values(_object_type: ObjectType, address: int, count: int) -> list[int]:
        if address % 2 or count % 2 or address + count > 4:
            raise IllegalDataAddressError(2, "read")
        return [0, 7] * (count // 2)

    snapshot = dump(Meter, read_whole_values)

    assert snapshot.values(Meter) == {"power": 7, "energy": 7}
    assert snapshot.refused == {"holding_register": (4, 5)}


def test_dump_accepts_any_sequence_as_a_response() -> None:
    snapshot = dump({"holding_register": [range(2)]}, lambda *_: array("H", [7, 8]))

    assert snapshot.objects == {"holding_register": {0: 7, 1: 8}}


def test_dump_rejects_a_range_that_is_not_in_a_list() -> None:
    ranges: Any = {"holding_register": range(1, 5)}

    with pytest.raises(ValueError, match="list of ranges"):
        dump(ranges, lambda *_: [])


@pytest.mark.parametrize(
    ("register", "expected"),
    [
        (0b011, "alarm (holding_register 0): False -> True"),
        (0b101, "holding_register 0: 1 -> 5"),
    ],
)
def test_diff_omits_the_unchanged_bits_of_a_register(register: int, expected: str) -> None:
    class Pump(Schema):
        running = holding_register(0, bit=0)
        alarm = holding_register(0, bit=1)

    before = Snapshot({"holding_register": {0: 0b001}})
    after = Snapshot({"holding_register": {0: register}})

    assert [str(change) for change in diff(before, after, Pump)] == [expected]


@pytest.mark.parametrize(
    ("options", "named_bit", "unnamed_bit"),
    [
        ({"bit": 0}, 0x0001, 0x0080),
        ({"bit": 0, "byte_order": "little"}, 0x0100, 0x0001),
        ({"codec": "uint8"}, 0x0001, 0x0100),
    ],
    ids=str,
)
def test_diff_reports_an_unnamed_bit_that_changes_with_a_named_one(
    options: dict[str, Any], named_bit: int, unnamed_bit: int
) -> None:
    class Pump(Schema):
        state = holding_register(0, **options)

    def changed_names(register: int) -> list[str | None]:
        before = Snapshot({"holding_register": {0: 0}})
        after = Snapshot({"holding_register": {0: register}})
        return [change.name for change in diff(before, after, Pump)]

    assert changed_names(named_bit) == ["state"]
    assert changed_names(named_bit | unnamed_bit) == ["state", None]


def test_diff_reports_an_unnamed_register_between_a_value_and_its_scale_factor() -> None:
    class Inverter(Schema):
        power = holding_register(0, "uint16", scale_factor=2)

    before = Snapshot({"holding_register": {0: 5, 1: 0, 2: 0}})
    after = Snapshot({"holding_register": {0: 5, 1: 9, 2: 1}})

    changes = diff(before, after, Inverter)

    assert [(change.name, change.after) for change in changes] == [
        ("power", (5, 9, 1)),
        (None, (9,)),
    ]


@pytest.mark.parametrize("start", [0, 1])
def test_range_dump_keeps_register_pairs_together(start: int) -> None:
    absent = (start + 70, start + 71)

    def read_pairs(_: ObjectType, address: int, count: int) -> list[int]:
        if (address - start) % 2 or count % 2 or absent[0] in range(address, address + count):
            raise IllegalDataAddressError(2, "meter")
        return [1] * count

    snapshot = dump({"input_register": [range(start, start + 200)]}, read_pairs)

    assert snapshot.refused == {"input_register": absent}


def test_snapshot_with_boolean_coils_can_be_loaded() -> None:
    snapshot = Snapshot({"coil": {0: True, 1: False}})

    assert Snapshot.loads(snapshot.dumps()) == snapshot
