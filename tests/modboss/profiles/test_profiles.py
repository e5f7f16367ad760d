# SPDX-License-Identifier: Apache-2.0
"""Every profile is tested on synthetic registers, and on a real device's dump if there is one."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from heliograph.modboss import Device
from heliograph.modboss.profiles import format_reference, named_schema, profile, profiles
from heliograph.modboss.profiles._vocabulary import QUANTITIES, meaning
from heliograph.modboss.snapshot import Snapshot
from heliograph.modboss.sunspec import SunSpec
from heliograph.modboss.virtual import Refuse, VirtualDevice, VirtualServer

DATA = Path(__file__).parents[2] / "data" / "devices"
DUMPS = {
    path.name.removesuffix(".expected.json"): json.loads(path.read_text("utf-8"))
    for path in DATA.glob("*.expected.json")
}
NO_DELAYS = {"connect_delay": 0.0, "message_spacing": 0.0}
NAMES = [each.name for each in profiles()]


@pytest.mark.parametrize("dump", sorted(DUMPS.keys() - {"sunspec-solaredge"}))
def test_real_device_dump_decodes_to_the_reported_values(dump):
    description = DUMPS[dump]
    taken = Snapshot.load(DATA / f"{dump}.json")
    for object_type, (first, last) in description.get("not_recorded", {}).items():
        # The device has these registers, but the dump omits them.
        taken.objects[object_type] = {
            **dict.fromkeys(range(first, last + 1), 0),
            **taken.objects[object_type],
        }
    virtual = taken.virtual()
    with (
        VirtualServer(virtual) as server,
        Device(
            named_schema(description["schema"]),
            server.transport,
            virtual.unit,
            on_refusal="split",
            **NO_DELAYS,
        ) as device,
    ):
        values = device.read(list(description["expected"]))

    assert dict(values) == pytest.approx(description["expected"], rel=1e-4, abs=5e-3)


@pytest.mark.parametrize("name", NAMES)
def test_profile_reads_every_mapping_within_its_limits(name):
    schema = profile(name).schema
    held = {
        mapping.name: 1 + number
        for number, mapping in enumerate(schema.mappings.values())
        if mapping.writable or mapping.readable
    }
    virtual = VirtualDevice(schema)
    for mapping, value in held.items():
        found = schema.mappings[mapping]
        count = found.address_count
        registers = [0] * (count - 1) + [value]
        if found.codec_name.startswith("float"):
            registers = [0x4000 + value, *[0] * (count - 1)]
        virtual.set_raw(found.object_type, found.starting_address, registers)
    with (
        VirtualServer(virtual) as server,
        Device(schema, server.transport, 1, **NO_DELAYS) as device,
    ):
        values = device.read()

    assert values == {
        mapping: schema.mappings[mapping].decode(
            virtual.raw(
                schema.mappings[mapping].object_type,
                schema.mappings[mapping].starting_address,
                schema.mappings[mapping].address_count,
            )
        )
        for mapping in schema.mappings
    }
    limits = schema.read_limits
    assert all(each.count <= limits[each.object_type] for each in virtual.requests)
    assert not virtual.written


@pytest.mark.parametrize("name", NAMES)
def test_missing_value_sentinel_is_not_a_number(name):
    for mapping in profile(name).schema.mappings.values():
        count = mapping.address_count
        if mapping.codec_name.startswith("uint"):
            assert mapping.decode([0xFFFF] * count) is None, mapping.name
        if mapping.unit == "W.h":  # a lifetime counter, which many devices report as 0 in standby
            assert mapping.decode([0] * count) is None, mapping.name


def test_em340_overflow_sentinel_is_missing():
    schema = profile("carlo-gavazzi/em340").schema
    for mapping in schema.mappings.values():
        full = [0x1234, 0x7FFF][-mapping.address_count :]  # the low word first
        taken = Snapshot({mapping.object_type: dict(zip(mapping.addresses, full, strict=True))})
        assert taken.reading(schema).get(mapping.name) is None, mapping.name


def test_disconnected_solaredge_battery_has_missing_values():
    battery = profile("solaredge/battery").schema.mappings

    assert battery["battery_power"].decode([0xFFFF, 0xFF7F]) is None
    assert battery["battery_charge"].decode([0xFFFF, 0xFF7F]) is None


@pytest.mark.parametrize("name", NAMES)
def test_profile_uses_standard_names_and_units(name):
    for mapping in profile(name).schema.mappings.values():
        found = meaning(mapping.name)

        assert found is not None, mapping.name
        assert mapping.unit == QUANTITIES[found.quantity].unit, mapping.name


def test_sunspec_uses_standard_names_and_units():
    for name, mapping in SunSpec.mappings.items():
        if "." in name:
            continue
        found = meaning(name)

        assert found is not None, name
        assert mapping.unit == QUANTITIES[found.quantity].unit, name


@pytest.mark.parametrize("name", NAMES)
def test_profile_declares_its_sources_and_tested_device(name):
    found = profile(name)

    assert found.sources
    assert all(each.startswith("https://") for each in found.sources)
    # An unquoted colon would turn a YAML string into a mapping.
    assert all(isinstance(each, str) for each in (*found.doubts, *found.sources, *found.aliases))
    assert found.kind in {"meter", "inverter", "battery", "system"}
    assert (found.tried_on is not None) == any(each["schema"] == name for each in DUMPS.values())


def test_profiles_page_is_up_to_date():
    page = Path(__file__).parents[3] / "docs" / "reference" / "profiles.md"

    assert page.read_text("utf-8") == format_reference(), "run: make generated"


def test_profile_is_found_by_name_alias_or_kind():
    assert profile("eastron/sdm230").name == "eastron/sdm120"
    assert [each.name for each in profiles("SDM630")] == ["eastron/sdm630"]
    assert {each.kind for each in profiles("meter")} == {"meter"}
    assert named_schema("eastron/sdm630") is profile("eastron/sdm630").schema
    assert named_schema("boiler.yaml") is None
    assert named_schema("devices/boiler.yaml") is None
    assert named_schema("package.module:Class") is None


def test_misspelled_profile_name_gets_a_suggestion():
    with pytest.raises(LookupError, match="did you mean 'eastron/sdm630'"):
        named_schema("eastron/sdm360")


def test_victron_system_without_a_battery_reads_its_other_values():
    schema = profile("victron/gx").schema
    virtual = VirtualDevice(schema, {"pv_power_l1": 700}, unit=100)
    virtual.inject(Refuse(10), addresses=range(840, 845))
    with (
        VirtualServer(virtual) as server,
        Device(schema, server.transport, on_refusal="split") as device,
    ):
        values = device.read()

    assert values["pv_power_l1"] == 700
    assert {name.partition("_")[0] for name in values.missing} == {"battery"}
