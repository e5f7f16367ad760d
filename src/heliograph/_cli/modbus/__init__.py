# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus`: commands that read, write, discover and simulate Modbus devices."""

from __future__ import annotations

from typing import Final

import click

from heliograph._cli.lazy_commands import LazyCommand, LazyGroup

__all__ = ["modbus"]

_COMMANDS: Final = {
    "read": LazyCommand("heliograph._cli.modbus.reading:read", "Read values from a device"),
    "write": LazyCommand("heliograph._cli.modbus.writing:write", "Write values to a device"),
    "watch": LazyCommand("heliograph._cli.modbus.watching:watch", "Poll a device and show changes"),
    "scan": LazyCommand("heliograph._cli.modbus.scanning:scan", "Scan for unit IDs"),
    "identify": LazyCommand("heliograph._cli.modbus.identify:identify", "Detect a device's model"),
    "profiles": LazyCommand("heliograph._cli.modbus.profiles:profiles", "List device profiles"),
    "dump": LazyCommand("heliograph._cli.modbus.dumping:dump", "Save a device's registers"),
    "diff": LazyCommand("heliograph._cli.modbus.dumping:diff", "Compare two dumps"),
    "import": LazyCommand(
        "heliograph._cli.modbus.importing:import_table", "Convert a register map to a device file"
    ),
    "serve": LazyCommand("heliograph._cli.modbus.serving:serve", "Simulate a device"),
}

_EPILOG: Final = """\b
Examples:
  heliograph modbus serve -s heliograph.modboss.sample:Boiler --set flow_temp=55
  heliograph modbus read 127.0.0.1:1502 -s heliograph.modboss.sample:Boiler
  heliograph modbus read 127.0.0.1:1502 input:0:int16:scale=0.1

URL is tcp://HOST:PORT, tls://, udp://, rtu+tcp://, rtu:///dev/ttyUSB0?baudrate=9600 or the like.
"""


@click.group(cls=LazyGroup, lazy=_COMMANDS, epilog=_EPILOG)
def modbus() -> None:
    """Read, write, discover and simulate Modbus devices."""
