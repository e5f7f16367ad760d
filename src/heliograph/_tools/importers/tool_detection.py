# SPDX-License-Identifier: Apache-2.0
"""Detects which tool a configuration file belongs to, and imports its devices."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from heliograph._tools.importers import esphome, evcc, home_assistant, telegraf, thingsboard
from heliograph._tools.importers.configured_devices import ConfiguredDevice
from heliograph._tools.importers.sheets import TableError
from heliograph._util.files.reading_and_writing import decoded, read_bytes

CONFIG_SUFFIXES: Final = frozenset({".yaml", ".yml", ".json", ".conf", ".toml"})
"""Extensions of configuration files, as opposed to register tables."""
_TABLE_SUFFIXES: Final = frozenset({".csv", ".tsv", ".xlsx", ".md", ".markdown"})
"""Extensions of register tables, which may quote a configuration as an example."""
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
    if path.suffix.lower() in _TABLE_SUFFIXES:
        return None
    try:
        text = decoded(read_bytes(path))
    except (OSError, ValueError) as error:
        if path.suffix.lower() not in CONFIG_SUFFIXES:
            return None  # the table reader will report the error
        if isinstance(error, OSError):
            raise TableError(f"{path} cannot be read: {error.strerror or error}") from None
        if isinstance(error, UnicodeDecodeError):
            raise TableError(f"{path} is not UTF-8; save it as UTF-8") from None
        raise TableError(f"{path}: {error}; move its Modbus section to a separate file") from None
    for program, read in _PROGRAMS.items():
        try:
            devices = read(text, path)
        except RecursionError:  # aliases can nest values more deeply than the text does
            raise TableError(f"{path}: its values are nested too deeply; flatten them") from None
        if devices:
            return program, devices
        if devices is not None:
            raise TableError(f"{path}: {program} reads no Modbus values in this file")
    return None
