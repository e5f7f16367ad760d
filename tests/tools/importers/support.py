# SPDX-License-Identifier: Apache-2.0
"""Helpers for testing the import of other tools' configurations."""

from __future__ import annotations

from typing import Any

from heliograph._tools.importers.configured_devices import ConfiguredDevice
from heliograph.modboss import Schema


def decode_registers(device: ConfiguredDevice, registers: dict[int, int]) -> dict[str, Any]:
    """Decode all values of an imported device. Registers that aren't specified hold 0."""
    schema = Schema.from_mappings(device.name, device.mappings, **device.options)
    assert not any(mapping.writable for mapping in schema.mappings.values())
    return {
        name: mapping.decode([registers.get(address, 0) for address in mapping.addresses])
        for name, mapping in schema.mappings.items()
    }
