# SPDX-License-Identifier: Apache-2.0
"""The demo's device simulator, a process that serves virtual Modbus devices with changing values.

It writes the device schema to a directory and prints the address of each device. It then reads JSON
Lines commands from standard input until EOF. `{"fault": DEVICE}` makes that device respond to one
read with a busy exception.
"""

from __future__ import annotations

import json
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from heliograph.modboss import Schema
from heliograph.modboss.virtual import Refuse, VirtualDevice, VirtualServer, sine

# Each of the three gateways gets two of them.
DEVICES: Final = ("boiler", "chiller", "pump-north", "pump-south", "meter", "tank")
"""The device names. The first device overheats periodically."""

FILE: Final = "plant.yaml"
_SERVER_DEVICE_BUSY: Final = 6  # a Modbus exception code

_SCHEMA: Final = """\
schema: Plant
input_registers:
  temperature: {address: 0, codec: int16, scale: 0.1, unit: Cel, alarm_above: 75}
  pressure: {address: 1, codec: uint16, scale: 0.01, unit: bar}
  power: {address: 2-3, codec: uint32, scale: 0.1, unit: kW}
coils:
  running: {address: 0, codec: boolean}
"""


def _device(number: int, schema: type[Schema]) -> VirtualDevice:
    overheats = number == 0
    values: dict[str, Any] = {
        "temperature": sine(70.0, 8.0, 12.0)
        if overheats
        else sine(30.0 + 6 * number, 4.0, 9 + number),
        "pressure": sine(1.5 + 0.1 * number, 0.3, 7.0, phase=number),
        "power": sine(40.0 + 15 * number, 12.0, 11.0, phase=2 * number),
        "running": lambda seconds: int(seconds + 3 * number) % 20 < 15,
    }
    return VirtualDevice(schema, values)


def serve(directory: Path) -> None:
    """Serve the devices until standard input is closed."""
    file = directory / FILE
    file.write_text(_SCHEMA, encoding="utf-8")
    schema = Schema.from_file(file)
    devices = {name: _device(number, schema) for number, name in enumerate(DEVICES)}
    with ExitStack() as stack:
        urls = {
            name: stack.enter_context(VirtualServer(device)).url for name, device in devices.items()
        }
        sys.stdout.write(json.dumps(urls) + "\n")
        sys.stdout.flush()
        for line in sys.stdin:
            command = json.loads(line)
            devices[command["fault"]].inject(Refuse(_SERVER_DEVICE_BUSY), only="read", times=1)


def main() -> None:
    """Serve the devices, with the directory that the command line specifies."""
    serve(Path(sys.argv[1]))
