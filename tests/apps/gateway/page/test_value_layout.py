# SPDX-License-Identifier: Apache-2.0
"""The order and the labels of a device's values."""

from heliograph.apps.gateway._page.value_layout import ValueLayout
from heliograph.modboss import Schema
from heliograph.modboss.profiles import named_schema


def layout(device, values):
    rows = [
        {"name": name, "type": "input_register", "address": address, **options}
        for address, (name, options) in enumerate(values.items())
    ]
    return ValueLayout(Schema.from_mappings(device, rows))


INVERTER = {
    "Serial number": {},
    "Export limit": {"unit": "W"},
    "Max voltage": {"unit": "V", "kind": "measurement"},
    "Mode": {},
    "Cycle time": {"unit": "s"},
    "Kühlkörper": {"unit": "Cel"},
    "Peak power": {"unit": "W"},
    "Reactive power": {"unit": "W"},
    "Phase A power": {"unit": "W"},
    "Tagesertrag": {"unit": "kW.h"},
    "Ladung": {"unit": "%", "quantity": "battery"},
    "Total active power": {"unit": "W"},
}


def test_power_charge_energy_and_temperature_lead_and_diagnostics_trail():
    assert layout("roof", INVERTER).order(INVERTER, ()) == [
        *("Total active power", "Ladung", "Tagesertrag", "Kühlkörper"),
        *("Peak power", "Reactive power", "Phase A power", "Cycle time", "Mode", "Max voltage"),
        *("Export limit", "Serial number"),
    ]


def test_limited_values_come_first_and_only_available_values_lead():
    names = ["Kühlkörper", "Peak power", "Phase A power", "Export limit"]

    ordered = layout("roof", INVERTER).order(names, {"Export limit"})

    assert ordered == ["Export limit", "Phase A power", "Kühlkörper", "Peak power"]


def test_meter_profile_leads_with_its_power_and_counters():
    schema = named_schema("eastron/sdm120")

    ordered = ValueLayout(schema).order(schema.mappings, ())

    assert ordered[:4] == ["active_power", "energy_import", "energy_export", "voltage"]


def test_labels_omit_the_device_name_that_most_values_start_with():
    values = {"we517_power": {}, "we517_id": {}, "we517_e": {"display_name": "Import"}, "x": {}}

    value_layout = layout("we517", values)

    assert [value_layout.attributes(name) for name in values] == [
        {"label": "power"},
        {"label": "id", "secondary": True},
        {"label": "Import"},
        {},
    ]


def test_labels_keep_a_prefix_that_is_not_the_device_name():
    assert layout("meter", {"voltage_l1": {}, "voltage_l2": {}}).attributes("voltage_l1") == {}


def test_imported_display_names_omit_the_device_name_too():
    values = {name: {"display_name": name} for name in ("we517_power", "we517_voltage")}

    assert layout("we517", values).attributes("we517_power") == {"label": "power"}
