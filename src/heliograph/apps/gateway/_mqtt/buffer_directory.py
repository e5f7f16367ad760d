# SPDX-License-Identifier: Apache-2.0
"""Keeps the buffered MQTT readings of gateways that share `disk_buffer.directory` apart.

No single setting identifies a gateway: a deploy moves its file, containers have identical paths,
and a broker's address gets corrected. Each gateway therefore locks a directory that is named after
three hashes, `mqtt/FILE-DESTINATION-DEVICES`, and adopts its devices' readings from:

*   Unlocked directories with the same file or the same destination.
*   `mqtt` itself, where releases up to 0.3.0 stored the readings of all gateways.

If both the file and the destination match, it also adopts the readings of renamed and removed
devices. They are published under their former names, as they would have been without the outage.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import os
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from heliograph._util.files.appending import lock
from heliograph._util.files.reading_and_writing import write_bytes
lazy from heliograph.apps.gateway._config.gateway_config import GatewayConfig

_LOCK_RETRY_INTERVAL_S: Final = 0.5

_log: Final = logging.getLogger("heliograph.gateway")


def buffer_directory(config: GatewayConfig) -> Path | None:
    """Return a gateway's directory, or None if it doesn't buffer MQTT readings on disk."""
    if config.disk_buffer is None or config.mqtt is None:
        return None
    root = Path(config.disk_buffer.directory)
    file = os.path.relpath(config.path, root)
    destination = [config.mqtt.host, config.mqtt.port, config.mqtt.user, config.mqtt.topic]
    # The members of a cluster list the same devices.
    devices = [sorted(config.devices), None if config.cluster is None else config.name]
    return root / "mqtt" / f"{_digest(file)}-{_digest(destination)}-{_digest(devices)}"


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:8]


def find_adoptable_files(directory: Path) -> list[Path]:
    """Return the files outside a gateway's directory that may contain its readings."""
    file, destination, _ = directory.name.split("-")
    patterns = ["*.jsonl", f"{file}-*/*.jsonl", f"*-{destination}-*/*.jsonl"]
    paths = {path for pattern in patterns for path in directory.parent.glob(pattern)}
    return sorted(path for path in paths if path.parent != directory)


@asynccontextmanager
async def lock_directory(directory: Path) -> AsyncIterator[None]:
    """Wait for a directory's lock, and hold it during the block."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    with directory.with_suffix(".lock").open("ab") as lock_file:
        while not lock(lock_file.fileno()):  # noqa: ASYNC110 - another process holds it
            await asyncio.sleep(_LOCK_RETRY_INTERVAL_S)
        yield


async def adopt_readings(directory: Path, devices: Collection[str]) -> None:
    """Move earlier runs' readings of `devices` to a gateway's directory, and report the rest."""
    root = directory.parent
    try:
        sources = {path.parent for path in root.rglob("*.jsonl")} - {directory}
        if not sources:
            return
        async with lock_directory(root):
            paths = find_adoptable_files(directory)
            for source in sorted(sources):
                with source.with_suffix(".lock").open("ab") as lock_file:
                    if source == root or lock(lock_file.fileno()):
                        await _adopt_from(source, paths, directory, devices)
    except OSError as error:
        _log.warning("can't replay %s; retrying after the next connect: %s", root, error)


async def _adopt_from(
    source: Path, adoptable: Collection[Path], directory: Path, devices: Collection[str]
) -> None:
    if source.name.split("-")[:2] == directory.name.split("-")[:2]:
        prefixes: tuple[bytes, ...] = (b"",)  # only the devices differ, so adopt every line
    else:
        prefixes = tuple(f'{{"device": {json.dumps(name)}'.encode() for name in devices)
    for path in adoptable:
        if path.parent == source:
            try:
                _move_lines(path, directory / path.name, prefixes)
            except OSError as error:
                _log.warning("can't replay %s; retrying after the next connect: %s", path, error)
            await asyncio.sleep(0)  # a large backlog must not block polling
    _clean_up(source, directory)


def _clean_up(source: Path, directory: Path) -> None:
    if any(source.glob("*.jsonl")):
        _log.warning(
            "%s has MQTT readings of another gateway or an earlier configuration; unless that "
            "gateway will send them, delete its *.jsonl files or move them to %s",
            source,
            directory,
        )
    elif source != directory.parent:
        with suppress(OSError):
            source.rmdir()


def _move_lines(source: Path, target: Path, prefixes: tuple[bytes, ...]) -> None:
    """Move the lines that have one of the prefixes. A crash may duplicate them, but loses none."""
    # A line that a power failure has truncated belongs to no gateway, so it would remain forever.
    lines = [line + b"\n" for line in source.read_bytes().splitlines() if line.endswith(b"}")]
    moved = b"".join(line for line in lines if line.startswith(prefixes))
    remaining = b"".join(line for line in lines if not line.startswith(prefixes))
    if remaining and not moved:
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
