# SPDX-License-Identifier: Apache-2.0
"""Keeps the buffered MQTT readings of gateways that share `disk_buffer.directory` apart.

Each gateway has a subdirectory of `DIRECTORY/mqtt`. Releases up to 0.3.0 stored the readings of all
gateways directly in `mqtt`, where only a device's name shows whose they are.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import os
from collections.abc import Collection
from pathlib import Path
from typing import Final

from heliograph._util.files.appending import lock
from heliograph._util.files.reading_and_writing import write_bytes

_LOCK_RETRY_INTERVAL_S: Final = 0.5

_log: Final = logging.getLogger("heliograph.gateway")


def buffer_directory(root: Path, gateway_file: Path) -> Path:
    """Return a gateway's directory within the disk buffer at `root`.

    Only the file's relative path determines it, so the readings survive any correction of the
    file's contents, a new host name, and moving the file together with the buffer.
    """
    digest = hashlib.sha256(os.fsencode(os.path.relpath(gateway_file, root))).hexdigest()
    return root / "mqtt" / f"{gateway_file.stem}-{digest[:8]}"


def find_legacy_files(directory: Path) -> list[Path]:
    """Return the files that earlier releases have left next to a gateway's directory."""
    return sorted(directory.parent.glob("*.jsonl"))


async def adopt_legacy_readings(directory: Path, devices: Collection[str]) -> None:
    """Move earlier releases' readings of `devices` to a gateway's directory, and leave the rest."""
    prefixes = tuple(f'{{"device": {json.dumps(name)}'.encode() for name in devices)
    for path in find_legacy_files(directory):
        try:
            with (directory.parent / "lock").open("ab") as lock_file:
                while not lock(lock_file.fileno()):  # noqa: ASYNC110 - another process holds it
                    await asyncio.sleep(_LOCK_RETRY_INTERVAL_S)
                _move_lines(path, directory / path.name, prefixes)
        except FileNotFoundError:
            pass  # another gateway has taken the whole file
        except OSError as error:
            _log.warning("can't replay %s; retrying after the next connect: %s", path, error)
        await asyncio.sleep(0)  # a large backlog must not block polling


def _move_lines(source: Path, target: Path, prefixes: tuple[bytes, ...]) -> None:
    """Move the lines that have one of the prefixes. A crash may duplicate them, but loses none."""
    lines = [line + b"\n" for line in source.read_bytes().splitlines()]
    moved = b"".join(line for line in lines if line.startswith(prefixes))
    remaining = b"".join(line for line in lines if not line.startswith(prefixes))
    if not moved:
        return
    target.parent.mkdir(exist_ok=True)
    if not remaining and not target.exists():
        source.rename(target)  # this works even if the disk is full
        return
    write_bytes(target, moved + (target.read_bytes() if target.exists() else b""))
    if remaining:
        write_bytes(source, remaining)
    else:
        source.unlink()
