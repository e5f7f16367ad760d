# SPDX-License-Identifier: Apache-2.0
"""Exports non-numeric values (states, bits and strings) as change events and a status metric."""

from __future__ import annotations

import enum
import ipaddress
import time
from collections.abc import Iterable, Mapping
from typing import Any, Final, Literal, NamedTuple, cast

from heliograph.apps.gateway._config.alarm_limits import labels
from heliograph.apps.gateway._config.gateway_config import MAX_BITS
from heliograph.apps.gateway._events import (
    DEVICE_CHANGED,
    DEVICE_STATUS,
    DEVICE_WARNED,
    DeviceChangedMetadata,
    DeviceStatusMetadata,
)
lazy from heliograph.modboss import Mapping as ModbusMapping

NO_BITS: Final = "none"
"""The text for a bit set in which no bit is set."""


class TextValue(NamedTuple):
    """A non-numeric value."""

    text: str
    """The value as it appears in log events."""
    kind: Literal["state", "bit", "alarm"] | None = None
    """The kind of its states, or None if it has no states, like a plain string."""
    active: frozenset[str] = frozenset()
    """The currently active states or bits."""

    @property
    def value(self) -> str | frozenset[str]:
        """The value that subscribers receive: the names of the set bits, or else the text."""
        return self.active if self.kind in {"bit", "alarm"} else self.text


def to_text_value(mapping: ModbusMapping, value: Any, *, alarms: bool = False) -> TextValue | None:
    """Return a value's textual form, or None for numbers, timestamps and lists of those.

    If `alarms` is true, set bits represent alarms.
    """
    if isinstance(value, enum.Flag):
        return _bits(_set_bit_names(value), alarms=alarms)
    if isinstance(value, enum.Enum):
        return TextValue(value.name, "state", frozenset({value.name}))
    if isinstance(value, frozenset):
        return _bits(value, alarms=alarms)
    if isinstance(value, list) and 0 < len(value) <= MAX_BITS:
        if not all(type(element) is bool for element in value):
            return None
        return _bits(
            (f"bit{index}" for index, element in enumerate(value) if element), alarms=alarms
        )
    if isinstance(value, bool):
        return TextValue("true" if value else "false")
    if isinstance(value, int | str) and labels(mapping):
        return TextValue(str(value), "state", frozenset({str(value)}))  # unnamed states are numbers
    if isinstance(value, str | ipaddress.IPv4Address | ipaddress.IPv6Address):
        return TextValue(str(value))
    return TextValue(value.hex()) if isinstance(value, bytes) else None


def _bits(names: Iterable[str], *, alarms: bool) -> TextValue:
    active = frozenset(names)
    return TextValue(", ".join(sorted(active)) or NO_BITS, "alarm" if alarms else "bit", active)


def _set_bit_names(value: enum.Flag) -> list[str]:
    """Return the names of the set bits, using `bitN` for those that have no enum member."""
    named = {member.value: str(member.name) for member in value}
    unnamed_bits = value.value & ~sum(named)
    return [
        *named.values(),
        *(f"bit{index}" for index in range(unnamed_bits.bit_length()) if unnamed_bits >> index & 1),
    ]


class States:
    """The current non-numeric values of one device.

    `tags` must already use the keys that events carry; see `tag_key`.
    """

    def __init__(self, device: str, tags: Mapping[str, str]) -> None:
        self._base_metadata = {"device": device, **tags}
        self.exported_at: dict[str, float] = {}
        """When each mapping's states were last exported, in seconds on the monotonic clock."""
        self._known: dict[str, TextValue] = {}
        self._labels: dict[str, tuple[str, ...]] = {}
        """The named states or bits of each mapping."""

    def __len__(self) -> int:
        return len(self._known)

    def get(self, name: str) -> TextValue | None:
        """Return a mapping's current value, or None if it is numeric or missing."""
        return self._known.get(name)

    def take(self, mapping: ModbusMapping, value: TextValue, at_ns: int, *, log: bool) -> bool:
        """Report a value if it changed, and return whether it did. `at_ns` is since the epoch."""
        before = self._known.get(mapping.name)
        if before == value:
            return False
        self._known[mapping.name] = value
        if value.kind is not None:
            self._labels[mapping.name] = labels(mapping)
            self.repeat(mapping.name, at_ns, () if before is None else before.active)
        if not log:
            return True
        metadata = {**self._base_metadata, "mapping": mapping.name, "present": value.text}
        if before is not None:
            metadata["before"] = before.text
        newly_active = value.active - (frozenset() if before is None else before.active)
        if value.kind == "alarm" and newly_active:
            DEVICE_WARNED.execute({}, cast("Any", {**metadata, "bits": sorted(newly_active)}))
        else:
            DEVICE_CHANGED.execute({}, cast("DeviceChangedMetadata", metadata))
        return True

    def repeat(self, name: str, at_ns: int, previous: Iterable[str] = ()) -> TextValue:
        """Export every state as 0 or 1, so that an alert on a previous state resolves immediately.

        `previous` lists the previously active states. Unnamed ones are exported one last time and
        then dropped, because their number is unbounded.
        """
        value = self._known[name]
        self.exported_at[name] = time.monotonic()
        for state in dict.fromkeys([*self._labels[name], *previous, *value.active]):
            metadata = {**self._base_metadata, "mapping": name, "status": state, "kind": value.kind}
            DEVICE_STATUS.execute(
                {"state_now": int(state in value.active), "system_time": at_ns},
                cast("DeviceStatusMetadata", metadata),
            )
        return value

    def discard(self, name: str) -> bool:
        """Discard a stale value, and return whether there was one."""
        self._labels.pop(name, None)
        self.exported_at.pop(name, None)
        return self._known.pop(name, None) is not None
