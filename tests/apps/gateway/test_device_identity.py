# SPDX-License-Identifier: Apache-2.0
"""A device's identity depends on what is read, not on how its file is written."""

from __future__ import annotations

import pytest

from heliograph.apps.gateway import load
from heliograph.apps.gateway._cluster.device_assignment import identity
from tests.support.processes import run_python

SCHEMA = "schema: Meter\nholding_registers:\n"
POWER = "  power: {address: 2-3, codec: uint32, unit: W}\n"
STATE = "  state: {address: 9, codec: uint16, enum: {0: idle, 7: heating}}\n"


@pytest.fixture
def make_identity(tmp_path):
    """Return a function that computes a device's identity from its schema and its entry."""

    def make(schema, **entry):
        (tmp_path / "meter.yaml").write_text(schema, encoding="utf-8")
        entry = {"address": "tcp://127.0.0.1:1502", "schema": "meter.yaml", **entry}
        lines = "".join(f"    {key}: {value}\n" for key, value in entry.items())
        file = tmp_path / "gateway.yaml"
        file.write_text(f"devices:\n  meter:\n{lines}", encoding="utf-8")
        return identity(load(file).devices["meter"])

    return make


def test_identity_ignores_comments_order_tags_and_connection_options(make_identity):
    first = make_identity(SCHEMA + POWER + STATE)

    assert make_identity("# a comment\n" + SCHEMA + STATE + POWER) == first
    assert make_identity(SCHEMA + POWER + STATE, address="tcp://127.0.0.1:1502?timeout=9") == first
    assert make_identity(SCHEMA + POWER + STATE, tags="{room: cellar}") == first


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
def test_identity_differs_if_the_schema_reads_other_values(make_identity, before, after):
    schema = SCHEMA + POWER + STATE
    changed = schema.replace(before, after)

    assert changed != schema
    assert make_identity(changed).content != make_identity(schema).content
    assert make_identity(changed).place == make_identity(schema).place


def test_identity_depends_on_unit_and_address(make_identity):
    schema = SCHEMA + POWER
    here, unit = make_identity(schema), make_identity(schema, unit=4)
    away = make_identity(schema, address="tcp://127.0.0.1:1503")

    assert len({here.content, unit.content, away.content}) == 3
    assert here.place == unit.place != away.place


@pytest.mark.slow
def test_identity_is_independent_of_the_hash_seed(tmp_path):
    (tmp_path / "pump.yaml").write_text(
        "holding_registers: {alarms: {address: 0, flags: {0: dry, 1: leak, 2: hot, 3: old}}}"
    )
    (tmp_path / "gateway.yaml").write_text(
        "devices: {pump: {address: 'tcp://127.0.0.1:1502', schema: pump.yaml}}"
    )
    code = (
        "from heliograph.apps.gateway import load; "
        "from heliograph.apps.gateway._cluster.device_assignment import identity; "
        "print(identity(load('gateway.yaml').devices['pump']))"
    )

    identities = {
        run_python("-c", code, cwd=tmp_path, PYTHONHASHSEED=seed) for seed in ("1", "2", "3")
    }

    assert len(identities) == 1


def test_identity_depends_on_the_name_of_a_high_numbered_state(make_identity):
    state = SCHEMA + "  state: {address: 9, enum: {300: on}}\n"

    assert make_identity(state) != make_identity(state.replace("on}", "busy}"))
