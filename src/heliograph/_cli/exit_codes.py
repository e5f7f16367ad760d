# SPDX-License-Identifier: Apache-2.0
"""The CLI's exit codes, and the mapping from exceptions to exit codes."""

from __future__ import annotations

import sys
from enum import IntEnum
from typing import Any

from heliograph._cli.missing_packages import hint
from heliograph._util.import_errors import VERSION_MISMATCH


class ExitCode(IntEnum):
    """The exit status of a command."""

    OK = 0
    FINDINGS = 1
    USAGE = 2
    INVALID = 3
    UNREACHABLE = 4
    TIMEOUT = 5
    NOTHING = 6
    INTERRUPTED = 130


def known_failure(error: Exception, command: str) -> tuple[ExitCode, list[str]] | None:
    """Return the exit code and messages for an error the user can fix, or None for a bug."""
    if isinstance(error, ImportError):
        # These errors explain themselves. The store can't be imported on Windows.
        if error.name == "heliograph.store" or VERSION_MISMATCH in str(error):
            return ExitCode.INVALID, [str(error)]
        line = hint(command, (error.name or "").partition(".")[0])
        if line is not None:
            return ExitCode.INVALID, [line]
    # Use `sys.modules` to avoid imports: if an error was raised, its module is already loaded.
    if (messages := _located_messages(error)) is not None:
        return ExitCode.INVALID, messages
    project = sys.modules.get("heliograph.catalog._discovery.project_settings")
    if project is not None and isinstance(error, project.ProjectError):
        return ExitCode.INVALID, str(error).splitlines()
    if (modbus_failure := _modbus_failure(error)) is not None:
        return modbus_failure
    if isinstance(error, TimeoutError):
        return ExitCode.TIMEOUT, [str(error) or "timed out"]
    if isinstance(error, OSError):
        reason = error.strerror or str(error)
        where = f": {error.filename}" if error.filename is not None else ""
        return ExitCode.UNREACHABLE, [f"{reason}{where}"]
    return None


def _located_messages(error: Exception) -> list[str] | None:
    """Return the messages of a `LocatedError`, without importing the catalog package."""
    errors: Any = sys.modules.get("heliograph.catalog.errors")
    if errors is None or not isinstance(error, errors.LocatedError):
        return None
    located: Any = error
    return [str(fault) for fault in located.faults]


def _modbus_failure(error: Exception) -> tuple[ExitCode, list[str]] | None:
    """Return the exit code and messages of a Modbus error, without importing modboss."""
    errors: Any = sys.modules.get("heliograph.modboss.errors")
    if errors is None or not isinstance(error, errors.ModbossError):
        return None
    lines = str(error).splitlines() or [type(error).__name__]
    if isinstance(error, errors.DeviceError):
        if isinstance(error, TimeoutError):
            return ExitCode.TIMEOUT, lines
        # A link error means that the device was not reached, not that it rejected the request.
        faults: Any = sys.modules.get("heliograph.modboss.faults")
        unreachable = faults is not None and isinstance(error, faults.LinkError)
        return ExitCode.UNREACHABLE if unreachable else ExitCode.FINDINGS, lines
    if isinstance(error, (errors.WrongCountError, errors.DecodeError)):
        return ExitCode.FINDINGS, lines
    snapshot: Any = sys.modules.get("heliograph.modboss.snapshot")
    if isinstance(error, errors.SchemaError) or (
        snapshot is not None and isinstance(error, snapshot.SnapshotError)
    ):
        return ExitCode.INVALID, lines
    return ExitCode.USAGE, lines
