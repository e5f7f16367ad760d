# SPDX-License-Identifier: Apache-2.0
"""Gateways recognise the same device, however their files are written."""

from __future__ import annotations

import pytest

from heliograph.apps.gateway import load
from heliograph.apps.gateway.device_assignment import identity
from tests.support.processes import run_python

SCHEMA = "schema: Meter\nholding_registers:\n"
POWER = "  power: {address: 2-3, codec: uint32, unit: W}\n"
STATE = "  state: {address: 9, codec: uint16, enum: {0: idle, 7: heating}}\n"


@pytest.fixture
def told(tmp_path):
    """Makes the identity of a device from its schema and its entry in a gateway's file."""

    def make(schema, **entry):
        (tmp_path / "meter.yaml").write_text(schema, encoding="utf-8")
        entry = {"address": "tcp://127.0.0.1:1502", "schema": "meter.yaml", **entry}
        lines = "".join(f"    {key}: {value}\n" for key, value in entry.items())
        file = tmp_path / "gateway.yaml"
        file.write_text(f"devices:\n  meter:\n{lines}", encoding="utf-8")
        return identity(load(file).devices["meter"])

    return make


def test_comments_order_and_options_of_the_connection_make_no_difference(told):
    first = told(SCHEMA + POWER + STATE)

    assert told("# a comment\n" + SCHEMA + STATE + POWER) == first
    assert told(SCHEMA + POWER + STATE, address="tcp://127.0.0.1:1502?timeout=9") == first
    assert told(SCHEMA + POWER + STATE, tags="{room: cellar}") == first


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("address: 2-3", "address: 4-5"),
        ("codec: uint32", "codec: int32"),
        ("codec: uint32", "codec: uint32, word_order: little"),
        ("codec: uint32", "codec: uint32, scale: 10"),
        ("unit: W", "unit: kW"),
        ("7: heating", "7: waiting"),
        ("7: heating", "8: heating"),
        ("power", "energy"),
    ],
)
def test_identity_differs_if_the_schema_reads_other_values(told, before, after):
    schema = SCHEMA + POWER + STATE
    changed = schema.replace(before, after)

    assert changed != schema
    assert told(changed).content != told(schema).content
    assert told(changed).place == told(schema).place


def test_another_unit_or_address_is_another_device(told):
    schema = SCHEMA + POWER
    here, unit = told(schema), told(schema, unit=4)
    away = told(schema, address="tcp://127.0.0.1:1503")

    assert len({here.content, unit.content, away.content}) == 3
    assert here.place == unit.place != away.place


@pytest.mark.slow
def test_a_device_is_the_same_in_every_process(tmp_path):
    (tmp_path / "pump.yaml").write_text(
        "holding_registers: {alarms: {address: 0, flags: {0: dry, 1: leak, 2: hot, 3: old}}}"
    )
    (tmp_path / "gateway.yaml").write_text(
        "devices: {pump: {address: 'tcp://127.0.0.1:1502', schema: pump.yaml}}"
    )
    code = (
        "from heliograph.apps.gateway import load; "
        "from heliograph.apps.gateway.device_assignment import identity; "
        "print(identity(load('gateway.yaml').devices['pump']))"
    )

    found = {run_python("-c", code, cwd=tmp_path, PYTHONHASHSEED=seed) for seed in ("1", "2", "3")}

    assert len(found) == 1


def test_a_rare_state_of_another_name_makes_another_device(told):
    state = SCHEMA + "  state: {address: 9, enum: {300: on}}\n"

    assert told(state) != told(state.replace("on}", "busy}"))
