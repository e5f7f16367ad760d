# SPDX-License-Identifier: Apache-2.0
"""Simulated Modbus devices for the soak test, with fault injection.

Usage: `python -m benchmarks.gateway.soak_plant DIRECTORY COUNT`.

The process writes the schema file to `DIRECTORY`, starts one server per device, and prints a JSON
object that maps device names to URLs. Analog values follow sine waves, and the temperature keeps
crossing its alarm limits. Each line on standard input injects a temporary fault into the reads of
one device: `{"device": NAME, "fault": KIND, "seconds": DURATION}`.
"""

from __future__ import annotations

import json
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

from heliograph.modboss import Schema
from heliograph.modboss.virtual import (
    Close,
    Corrupt,
    Cut,
    Delay,
    Garbage,
    InjectedFault,
    Refuse,
    Reset,
    Silence,
    VirtualDevice,
    VirtualServer,
    sine,
)

SCHEMA_FILE = "soak.yaml"
FAULTS: dict[str, InjectedFault] = {
    "busy": Refuse(6),
    "broken": Refuse(4),
    "silent": Silence(),
    "slow": Delay(0.8),
    "nonsense": Garbage(),
    "corrupt": Corrupt(),
    "cut short": Cut(),
    "closing": Close(),
    "resetting": Reset(),
}
SCHEMA = """\
schema: Soak
input_registers:
  temperature: {address: 0, codec: int16, scale: 0.1, unit: Cel, alarm_above: 75, alarm_below: 65}
  pressure: {address: 1, codec: uint16, scale: 0.01, unit: bar}
  power: {address: 2-3, codec: uint32, scale: 0.1, unit: kW}
coils:
  running: {address: 0, codec: boolean}
"""


def device_names(number: int) -> list[str]:
    """Return the names of the first `number` devices."""
    return [f"device-{each:02}" for each in range(number)]


def _create_device(number: int, schema: type[Schema]) -> VirtualDevice:
    return VirtualDevice(
        schema,
        {
            # Crosses an alarm limit every few seconds, with a different period per device.
            "temperature": sine(70.0, 8.0, 9.0 + 0.7 * number),
            "pressure": sine(1.5, 0.3, 7.0, phase=number),
            "power": sine(40.0 + number, 12.0, 11.0, phase=2 * number),
            "running": lambda seconds: int(seconds + 3 * number) % 20 < 15,
        },
    )


def main(directory: Path, number: int) -> None:
    """Serve `number` devices until standard input is closed."""
    file = directory / SCHEMA_FILE
    file.write_text(SCHEMA, encoding="utf-8")
    schema = Schema.from_file(file)
    devices = {name: _create_device(n, schema) for n, name in enumerate(device_names(number))}
    with ExitStack() as stack:
        urls = {
            name: stack.enter_context(VirtualServer(device)).url for name, device in devices.items()
        }
        print(json.dumps(urls), flush=True)
        for line in sys.stdin:
            command = json.loads(line)
            rule = devices[command["device"]].inject(FAULTS[command["fault"]], only="read")
            threading.Timer(command["seconds"], rule.lift).start()


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
