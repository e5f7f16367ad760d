# SPDX-License-Identifier: Apache-2.0
"""Trial reads resolve the options that a register table leaves open."""

from __future__ import annotations

import asyncio

import pytest

from heliograph._tools.importers.proposed_device_file import propose
from heliograph._tools.importers.trial_reads import resolve_open_options
from heliograph.modboss import AsyncDevice, DeviceFailureError, Schema
from heliograph.modboss.virtual import Close, Refuse, Silence, VirtualDevice, VirtualServer
from tests.modboss.support import write_file
from tests.support.modbus import serve_on_virtual_time

GRID_ROWS = ["1,Voltage,UINT16,0.1V,R", "2,Frequency,UINT16,0.01Hz,R"]


@pytest.fixture
def resolve(tmp_path):
    async def probe(proposal, transport):
        async with AsyncDevice(Schema, transport) as device:
            return await resolve_open_options(proposal, device)

    def import_and_probe(rows, registers, fault=None, addresses=None):
        table = "\n".join(["Address,Name,Type,Unit,Access", *rows])
        proposal = propose(write_file(tmp_path, "table.csv", table))
        device = VirtualDevice(raw={"holding_register": {0: registers}})
        if fault is not None:
            device.inject(fault, addresses=addresses)
        server = VirtualServer(device, port=5020)
        with serve_on_virtual_time(server):
            return asyncio.run(probe(proposal, server.transport))

    return import_and_probe


def test_write_only_register_is_not_probed(resolve):
    proposal = resolve([*GRID_ROWS, "3,Reset,UINT16,,WO"], [2305, 5000, 0, 0])

    assert proposal.options["first_address"] == 1


def test_table_without_readable_numbers_stays_unresolved(resolve):
    assert "first_address" in resolve(["1,Reset,UINT16,,WO"], [0, 0]).open_options


def test_tie_in_one_option_does_not_discard_the_other(resolve):
    proposal = resolve([*GRID_ROWS, "3,Operating hours,UINT32,h,R"], [2305, 5000, 0, 1234, 0])

    assert proposal.options == {"first_address": 1}
    assert list(proposal.open_options) == ["word_order"]


def test_idle_device_does_not_shift_the_addresses(resolve):
    rows = ["1,Mode,U16,,R", "2,Heater,U16,W,R", "3,Fan,U16,rpm,R", "4,Load,U16,0.1A,R"]
    proposal = resolve(rows, [0, 2, 0, 1200, 0])

    assert "first_address" in proposal.open_options
    assert "first_address" not in proposal.options


def test_low_frequency_of_a_motor_drive_does_not_shift_the_addresses(resolve):
    rows = ["1,Frequency,U16,0.01Hz,R", "2,Voltage,U16,0.1V,R", "3,Current,U16,0.1A,R"]
    proposal = resolve(rows, [0, 3000, 2400, 52])

    assert "first_address" in proposal.open_options


MODICON_ROWS = ["40001,Voltage,UINT16,0.1V,R", "40002,Frequency,UINT16,0.01Hz,R"]


@pytest.mark.parametrize("fault", [Refuse(1), Refuse(4), Silence(), Close()], ids=str)
def test_error_at_a_wrong_address_only_rules_out_that_numbering(resolve, fault):
    proposal = resolve(MODICON_ROWS, [2305, 5000], fault, range(2, 0x10000))

    assert proposal.options == {"first_address": 40001}


@pytest.mark.medium
def test_error_at_every_address_is_raised(resolve):
    with pytest.raises(DeviceFailureError):
        resolve(MODICON_ROWS, [2305, 5000], Refuse(4))


def test_modicon_numbering_is_found_if_the_table_starts_high(resolve):
    rows = ["40201,Voltage,UINT16,0.1V,R", "40202,Frequency,UINT16,0.01Hz,R"]

    proposal = resolve(rows, [0] * 200 + [2305, 5000])

    assert proposal.options["first_address"] == 40001
