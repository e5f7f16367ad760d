# SPDX-License-Identifier: Apache-2.0
"""Keeps the disk buffers of bridges with different destinations apart.

A bridge sends whatever it finds in its directory, so a directory can only serve one destination.
Later bridges get numbered subdirectories. Naming them after the collector's URL instead would
strand the backlog when a wrong URL is corrected.
"""

from __future__ import annotations

import dataclasses
import itertools
import logging
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

lazy from heliograph.otel._bridge import Bridge
lazy from heliograph.otel._settings.configuration import Options, Settings
lazy from heliograph.store._directories import BRIDGE_PREFIX

_log: Final = logging.getLogger("heliograph.otel")


def separate_disk_buffer(
    settings: Settings, remaining: Iterable[Bridge], replaced: Iterable[Bridge]
) -> Settings:
    """Return the settings with a buffer directory that serves no other destination.

    Args:
        settings: The settings of the new bridge.
        remaining: The bridges that keep running, on any dispatcher.
        replaced: The bridges that the new one replaces, whose backlog it takes over.
    """
    if settings.disk_buffer is None:
        return settings
    root = Path(os.path.realpath(settings.disk_buffer.directory))
    others = [
        bridge
        for bridge in remaining
        if _requested(bridge, "destinations") != settings.destinations
    ]
    taken = set(_directories(others))
    inherited = [
        path
        for path in _directories(replaced)
        if path.parent == root and path.name.startswith(BRIDGE_PREFIX)
    ]
    numbered = (root / f"{BRIDGE_PREFIX}{number}" for number in itertools.count(2))
    candidates = itertools.chain(inherited, [root], numbered)
    directory = next(path for path in candidates if path not in taken)
    if directory == root:
        return settings
    _log.warning(
        "Another bridge uses the disk buffer %s for a different destination, so this one uses %s. "
        "Pass each bridge its own disk_buffer, or shut the other one down first to take over its "
        "backlog",
        root,
        directory,
    )
    disk_buffer = dataclasses.replace(settings.disk_buffer, directory=directory)
    return settings._replace(disk_buffer=disk_buffer)


def with_separated_disk_buffer(options: Options, bridge: Bridge) -> Options:
    """Return the options for a spawned child, which may not start the other bridges."""
    if bridge.store is None or bridge.store.settings == _requested(bridge, "disk_buffer"):
        return options
    return dataclasses.replace(options, disk_buffer=bridge.store.settings)


def _requested(bridge: Bridge, setting: str) -> object:
    return None if bridge.identity is None else bridge.identity.settings.get(setting)


def _directories(bridges: Iterable[Bridge]) -> Iterator[Path]:
    return (bridge.store.places.directory for bridge in bridges if bridge.store is not None)
