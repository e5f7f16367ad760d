# SPDX-License-Identifier: Apache-2.0
"""Add discovered or imported devices to an existing gateway configuration file."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path

lazy import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._util.files.reading_and_writing import decoded, write_bytes
lazy from heliograph._cli.output import Output
lazy from heliograph.apps.gateway._config.added_devices import with_devices


def add_devices(
    ctx: click.Context, file: str, devices: Mapping[str, Sequence[str]], output: Output
) -> None:
    """Add device entries to a gateway file. If that fails, print them and exit."""
    raw = Path(file).read_bytes()
    try:
        text = with_devices(decoded(raw), devices)
    except ValueError as error:
        lines = "\n".join(line for device in devices.values() for line in device)
        text = f"{file} was not changed: {error}. Add this under `devices` manually:\n{lines}"
        output.fail(ctx, ExitCode.FINDINGS, text)
    write_bytes(file, text.encode(json.detect_encoding(raw)))
