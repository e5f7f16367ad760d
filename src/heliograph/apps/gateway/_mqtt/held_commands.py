# SPDX-License-Identifier: Apache-2.0
"""Holds the MQTT commands that arrive while no gateway polls their device, without I/O."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable
from itertools import takewhile
from typing import Final, NamedTuple

from heliograph.apps.gateway._writes.write_queue import STALE_AFTER_S
from heliograph.apps.gateway._writes.write_state import MIN_CLOCK_OFFSET_S
lazy from heliograph.apps.gateway._config.gateway_config import DeviceConfig
lazy from heliograph.apps.gateway._writes.write_state import SetPoint

_MAX_COMMANDS: Final = 1000
"""Chosen to exceed what a site sends during a handover. Beyond that, the oldest are discarded."""


class Command(NamedTuple):
    """A value from a command topic, which arrived at `arrived_at` on the wall clock."""

    device: str
    mapping: str
    text: str
    arrived_at: float


class HeldCommands:
    """The commands that the next gateway to poll a device may still write, in order of arrival."""

    def __init__(self) -> None:
        self._commands: deque[Command] = deque(maxlen=_MAX_COMMANDS)

    def add(self, command: Command) -> None:
        """Hold a command."""
        self._commands.append(command)

    def pop(self, device: DeviceConfig, points: Iterable[SetPoint]) -> list[Command]:
        """Remove a device's commands, and return the recent ones that can be written safely."""
        commands = [command for command in self._commands if command.device == device.name]
        for command in commands:
            self._commands.remove(command)
        now = time.time()
        recent = [command for command in commands if 0 <= now - command.arrived_at < STALE_AFTER_S]
        written_at = {point.mapping: point.at for point in points if point.device == device.name}

        def is_safe(command: Command) -> bool:
            # The previous gateway may have received it sooner, and an action must not be repeated.
            if device.is_write_only(command.mapping):
                return False
            # A write that seems a little older may be newer, because small skews aren't corrected.
            return written_at.get(command.mapping, 0.0) < command.arrived_at - MIN_CLOCK_OFFSET_S

        # A command may depend on an earlier one, as in "set the amount, then start".
        safe = list(takewhile(is_safe, recent))
        # A value must not be written without the later one that was meant to replace it.
        unwritten = {command.mapping for command in recent[len(safe) :]}
        return [] if any(command.mapping in unwritten for command in safe) else safe
