# SPDX-License-Identifier: Apache-2.0
"""Detects which tool a configuration file belongs to, and imports its devices."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from heliograph._util.files.reading_and_writing import decoded, read_bytes
from heliograph.modboss.importing import esphome, evcc, home_assistant, telegraf, thingsboard
from heliograph.modboss.importing.sheets import TableError

if TYPE_CHECKING:
    from collections.abc import Callable

    from heliograph.modboss.importing.configured_devices import ConfiguredDevice

_PROGRAMS: Final[dict[str, Callable[[str, Path], list[ConfiguredDevice] | None]]] = {
    "ESPHome": esphome.read,
    "Home Assistant": home_assistant.read,
    "Telegraf": telegraf.read,
    "ThingsBoard": thingsboard.read,
    "evcc": evcc.read,
}


def read_configuration(path: str | Path) -> tuple[str, list[ConfiguredDevice]] | None:
    """Return the tool's name and the file's devices, or None if no tool recognizes the file.

    Raises:
        TableError: The file is invalid. The message includes the line and a suggested fix.
    """
    path = Path(path)
    try:
        raw = read_bytes(path)
    except (OSError, ValueError):
        return None  # the table reader will report the error
    try:
        text = decoded(raw)
    except UnicodeDecodeError:
        text = raw.decode("cp1252", "replace")
    for program, read in _PROGRAMS.items():
        if devices := read(text, path):
            return program, devices
        if devices is not None:
            raise TableError(f"{path}: {program} reads no Modbus values in this file")
    return None
