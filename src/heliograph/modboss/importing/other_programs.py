# SPDX-License-Identifier: Apache-2.0
"""Finds out whose configuration a file is, and reads its devices."""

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
    """Return the program whose configuration a file is, and its devices; None if it is a table.

    Raises:
        TableError: The file has a fault; the error names its line and the fix.
    """
    path = Path(path)
    try:
        raw = read_bytes(path)
    except (OSError, ValueError):
        return None  # the reader of tables says why
    try:
        text = decoded(raw)
    except UnicodeDecodeError:
        text = raw.decode("cp1252", "replace")
    for program, read in _PROGRAMS.items():
        if devices := read(text, path):
            return program, devices
        if devices is not None:
            raise TableError(f"{path}: {program} reads no Modbus value by this file; name another")
    return None
