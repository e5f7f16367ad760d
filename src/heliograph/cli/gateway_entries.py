# SPDX-License-Identifier: Apache-2.0
"""Adds devices to a gateway's file, for the commands that find them."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from heliograph._util.files.reading_and_writing import write_bytes
from heliograph.cli.exit_codes import ExitCode

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    import click

    from heliograph.cli.output import Output


def add_devices(
    ctx: click.Context, file: str, devices: Mapping[str, Sequence[str]], output: Output
) -> None:
    """Add the entries of devices to a gateway's file, or end the command and say why not."""
    from heliograph.apps.gateway.config.added_devices import with_devices

    try:
        text = with_devices(Path(file).read_bytes().decode(), devices)
    except ValueError as error:
        lines = "\n".join(line for device in devices.values() for line in device)
        text = f"{file} stays as it is: {error}. Write this below `devices` yourself:\n{lines}"
        output.fail(ctx, ExitCode.FINDINGS, text)
    write_bytes(file, text.encode())
