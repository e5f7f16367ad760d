# SPDX-License-Identifier: Apache-2.0
"""Clears the retained messages of devices that were removed while the gateway wasn't running.

After a crash, the broker would otherwise report such a device as `online` forever.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from heliograph._util.files.reading_and_writing import parse_json, read_bytes, write_bytes
lazy from heliograph.apps.gateway._config.gateway_config import DeviceConfig
lazy from heliograph.apps.gateway._mqtt.broker_connection import BrokerConnection, Message

_QUIET_INTERVALS: Final = 2
"""How many states a removed device must miss, since it may have moved to another gateway."""

_log: Final = logging.getLogger("heliograph.gateway")


class DeviceTopics:
    """The devices' topics, such as `heliograph/pump`, which `file` stores until they're cleared."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._stored: dict[str, float] = {}
        """The maximum time between two states in seconds, by topic."""
        # The file may not exist yet, or a power failure may have corrupted it.
        with suppress(OSError, ValueError, TypeError, AttributeError):
            document: Any = parse_json(read_bytes(file))
            self._stored = {topic: float(seconds) for topic, seconds in document.items()}
        self._configured: dict[str, float] = {}
        self._quiet: set[str] = set()
        """The topics of removed devices, unless another gateway has published a state there."""

    def configure(self, prefix: str, devices: Iterable[DeviceConfig]) -> None:
        """Store the topics of the configured devices."""
        self._configured = {
            f"{prefix}/{device.name}": min(group.every + group.repeat for group in device.groups)
            for device in devices
        }
        self._save(self._stored | self._configured)

    def received(self, message: Message) -> None:
        """Note that another gateway polls a removed device, if a message shows that."""
        if not message.retained:
            self._quiet.discard(message.topic.removesuffix("/state"))

    async def clear_removed(self, connection: BrokerConnection) -> None:
        """Clear the topics of the removed devices that no other gateway publishes."""
        removed = self._stored.keys() - self._configured.keys()
        if not removed:
            return
        self._quiet = set(removed)
        connection.subscribe(f"{topic}/state" for topic in sorted(removed))
        await asyncio.sleep(_QUIET_INTERVALS * max(self._stored[topic] for topic in removed))
        # Without the subscription, another gateway's states would have gone unnoticed.
        self._quiet -= {topic.removesuffix("/state") for topic in connection.refused}
        message_ids = [
            connection.publish(f"{topic}/{suffix}", "", retain=True)
            for topic in sorted(self._quiet - self._configured.keys())
            for suffix in ("state", "status")
        ]
        if await connection.wait_for_acks(message_ids):
            kept = {topic: self._stored[topic] for topic in self._stored.keys() - removed}
            self._save(kept | self._configured)

    def _save(self, topics: dict[str, float]) -> None:
        if topics == self._stored:
            return
        self._stored = topics
        try:
            write_bytes(self._file, json.dumps(topics).encode())
        except OSError as error:
            _log.debug("can't save the devices' MQTT topics: %s", error)
