# SPDX-License-Identifier: Apache-2.0
"""What a value is, whether declared or guessed."""

import pytest

from heliograph.modboss import Schema
from heliograph.modboss.profiles._classification import classify, standard_names


def mappings(**values):
    rows = [
        {"name": name, "type": "holding_register", "address": at, "codec": "uint16", **options}
        for at, (name, options) in enumerate(values.items())
    ]
    return Schema.from_mappings("device", rows).mappings


@pytest.mark.parametrize(
    ("name", "options", "expected"),
    [
        ("Daily PV generation", {"unit": "kWh"}, ("energy", "total_increasing")),
        ("BatteryChargeToday", {"unit": "kW.h"}, ("energy", "total_increasing")),
        ("e", {"unit": "kW.h", "meaning": "energy_import"}, ("energy", "total_increasing")),
        ("Tagesertrag", {"unit": "kW.h"}, ("energy", "total")),
        ("Battery capacity", {"unit": "kW.h"}, ("energy_storage", "measurement")),
        ("Tank", {"unit": "L", "kind": "measurement"}, ("volume_storage", "measurement")),
        ("Storage input", {"unit": "kW.h", "kind": "total"}, ("energy", "total")),
        ("Zähler", {"unit": "m3", "quantity": "gas"}, ("gas", "total")),
        ("Starts", {"counter": True}, (None, "total_increasing")),
        ("Battery-SoC", {"unit": "%"}, ("battery", "measurement")),
        ("Max SoC", {"unit": "%"}, (None, "setting")),
        ("battery_charge", {}, (None, "measurement")),
        ("Power factor", {}, ("power_factor", "measurement")),
        ("we517_serial_number", {}, (None, "diagnostic")),
        ("Id current", {"unit": "A"}, ("current", "measurement")),
        ("Soll", {"unit": "Cel", "mode": "rw"}, ("temperature", "setting")),
        ("voltage", {"unit": "V", "mode": "rw"}, ("voltage", "measurement")),
        ("Max wind", {"kind": "measurement"}, (None, "measurement")),
    ],
)
def test_classification_guesses_only_what_is_not_declared(name, options, expected):
    mapping = mappings(**{name: options})[name]

    assert classify(name, mapping, mapping.unit) == expected


@pytest.mark.parametrize(
    ("options", "is_standard"),
    [
        ({"quantity": "power"}, True),
        ({"quantity": "reactive_power"}, False),
        ({"kind": "setting"}, False),
        ({"kind": "setting", "meaning": "active_power"}, True),
    ],
)
def test_declarations_overrule_the_meaning_of_a_name(options, is_standard):
    assert (standard_names(mappings(Power=options))["Power"] is not None) == is_standard
