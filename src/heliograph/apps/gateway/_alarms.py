# SPDX-License-Identifier: Apache-2.0
"""Threshold alarms with hold times and hysteresis, synchronized between gateways. No I/O."""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal, Self

from heliograph.apps.gateway._config.alarm_limits import comparable_numbers
from heliograph.apps.gateway._config.gateway_config import DeviceConfig, GatewayConfig
from heliograph.apps.gateway._events import (
    ALARM_CLEARED,
    ALARM_RAISED,
    DEVICE_ALARM,
    STATE_ALARM,
    AlarmRaisedMetadata,
)
from heliograph.apps.gateway._fault_isolation import FaultIsolator

type Side = Literal["above", "below"]
type Key = tuple[str, str, Side]
"""The device, mapping and side that identify an alarm."""

_SIDES: Final[tuple[Side, ...]] = ("below", "above")
_ROUNDING_MARGIN: Final = 1 - 1e-7
"""Narrows a hysteresis, because in floats, 2.3 - 2.1 is less than 0.2."""


@dataclass(frozen=True, slots=True)
class Alarm:
    """An alarm that has been raised or cleared.

    Attributes:
        device: The device's name.
        mapping: The name of the measured value.
        side: Whether the value is, or was, above or below its limit.
        raised: True if the alarm is raised, False if it is cleared.
        value: The value that raised or cleared the alarm.
        limit: The limit that the value was compared with.
        told_by: The gateway that polls the device.
        since: When the value crossed the limit, in seconds since the epoch.
    """

    device: str
    mapping: str
    side: Side
    raised: bool
    value: float
    limit: float
    told_by: str
    # The lambda looks the clock up on each call, so that a test can replace it.
    since: float = field(default_factory=lambda: time.time(), compare=False)  # noqa: PLW0108

    @property
    def key(self) -> Key:
        """The alarm's identity."""
        return self.device, self.mapping, self.side

    def message(self) -> dict[str, Any]:
        """Serialize the alarm to a dict."""
        return {name: getattr(self, name) for name in self.__slots__}

    @classmethod
    def parse(cls, given: Mapping[str, Any]) -> Self:
        """Deserialize an alarm from the output of `message`.

        Raises:
            ValueError: The data is not a valid alarm.
        """
        try:
            side = given["side"]
            raised = given["raised"]
            texts = [given[name] for name in ("device", "mapping", "told_by")]
            value = float(given["value"])
            limit = float(given["limit"])
            since = float(given.get("since", time.time()))  # older alarm files omit it
        except (KeyError, TypeError) as error:
            raise ValueError(f"invalid alarm {given!r}: {error!r}") from None
        if side not in ("above", "below") or type(raised) is not bool:
            raise ValueError(f"invalid alarm {given!r}")
        if not all(isinstance(text, str) for text in texts):
            raise ValueError(f"invalid alarm {given!r}")
        device, mapping, told_by = texts
        return cls(device, mapping, side, raised, value, limit, told_by, since)


@dataclass(frozen=True, slots=True)
class _Pending:
    """An alarm that is raised at the monotonic time `until`, unless its value recovers first."""

    until: float
    alarm: Alarm


class Alarms:
    """The raised alarms, and the pending ones whose hold time has not elapsed yet."""

    def __init__(self) -> None:
        self._raised: dict[Key, Alarm] = {}
        self._pending: dict[str, dict[Key, _Pending]] = {}
        """Indexed by device name, because a gateway may have thousands of devices."""

    def __iter__(self) -> Iterator[Alarm]:
        return iter([*self._raised.values()])

    def __len__(self) -> int:
        return len(self._raised)

    def __contains__(self, key: Key) -> bool:
        return key in self._raised

    def judge(
        self,
        device: str,
        mapping: str,
        value: float | Sequence[float],
        *,
        below: float | None,
        above: float | None,
        told_by: str,
        hold: float = 0.0,
        hysteresis: float = 0.0,
        now: float = 0.0,
    ) -> list[Alarm]:
        """Compare a value with its limits, and return the alarms that it raises or clears.

        Args:
            device: The device's name.
            mapping: The name of the measured value.
            value: The value, or a sequence whose minimum and maximum are checked.
            below: The lower limit, if any.
            above: The upper limit, if any.
            told_by: The gateway that polls the device.
            hold: Seconds for which the value must stay beyond the limit; see `due`.
            hysteresis: How far the value must return inside the limit to clear the alarm.
            now: The current time, in seconds on a monotonic clock.
        """
        changes = []
        samples = value if isinstance(value, Sequence) else (value,)
        sides: tuple[tuple[Side, float | None], ...] = (("below", below), ("above", above))
        for side, limit in sides:
            if limit is None:
                continue
            sample = min(samples) if side == "below" else max(samples)
            excess = limit - sample if side == "below" else sample - limit
            was_raised = (device, mapping, side) in self._raised
            exceeded = excess > (-hysteresis * _ROUNDING_MARGIN if was_raised else 0.0)
            if not (exceeded or was_raised or device in self._pending):
                continue  # fast path: there is nothing to raise, clear or cancel
            alarm = Alarm(device, mapping, side, exceeded, sample, limit, told_by)
            if exceeded and not was_raised and hold:
                pending = self._update_pending(alarm, now + hold)
                if now < pending.until:
                    continue
                alarm = pending.alarm
            if self.note(alarm):
                changes.append(alarm)
        return changes

    def _update_pending(self, alarm: Alarm, until: float) -> _Pending:
        """Start an alarm's hold time, or only update its value if that time is already running."""
        pending_by_key = self._pending.setdefault(alarm.device, {})
        if (previous := pending_by_key.get(alarm.key)) is not None:
            until = previous.until
            alarm = replace(alarm, since=previous.alarm.since)
        pending = pending_by_key[alarm.key] = _Pending(until, alarm)
        return pending

    def due(self, now: float) -> list[Alarm]:
        """Raise and return the pending alarms whose hold time has elapsed.

        `judge` alone would miss them, because an unchanged value may not be reported again.
        """
        pending = [entry for device in self._pending.values() for entry in device.values()]
        elapsed = [entry.alarm for entry in pending if entry.until <= now]
        return [alarm for alarm in elapsed if self.note(alarm)]

    def interrupt(self, device: str, mapping: str | None = None) -> None:
        """Cancel the pending alarms of a device, or of one mapping, whose value is now unknown."""
        pending = self._pending.pop(device, {})
        if mapping is None:
            return
        remaining = {key: entry for key, entry in pending.items() if entry.alarm.mapping != mapping}
        if remaining:
            self._pending[device] = remaining

    def note(self, alarm: Alarm) -> bool:
        """Record an alarm as raised or cleared, and return whether its state changed."""
        before = self._raised.get(alarm.key)
        was_raised = before is not None
        self._pending.get(alarm.device, {}).pop(alarm.key, None)
        if alarm.raised:
            since = alarm.since if before is None else before.since
            self._raised[alarm.key] = replace(alarm, since=since)
        else:
            self._raised.pop(alarm.key, None)
        return was_raised is not alarm.raised

    def keep(self, limited: Callable[[str, str, Side], bool]) -> list[Alarm]:
        """Clear and return the alarms of values that are no longer monitored.

        Args:
            limited: Returns whether a device's mapping is compared with a limit on a side.
        """
        obsolete = [alarm for key, alarm in self._raised.items() if not limited(*key)]
        self._pending = {
            device: {key: entry for key, entry in pending.items() if limited(*key)}
            for device, pending in self._pending.items()
        }
        cleared = [replace(alarm, raised=False) for alarm in obsolete]
        for alarm in cleared:
            self.note(alarm)
        return cleared


_log: Final = logging.getLogger("heliograph.gateway")


class AlarmWatch:
    """Tracks the alarms of all devices, including those that other gateways poll.

    Args:
        gateway: This gateway's name.
        config: Returns the current configuration.
        share: Sends an alarm that was raised or cleared locally to the other gateways.
        restored: The alarms that were raised when this gateway last stopped.
        persist: Saves all raised alarms. It is called whenever one is raised or cleared.
    """

    def __init__(
        self,
        gateway: str,
        config: Callable[[], GatewayConfig],
        share: Callable[[Alarm], object],
        restored: Iterable[Alarm] = (),
        persist: Callable[[Iterable[Alarm]], object] = lambda _: None,
    ) -> None:
        self.alarms: Alarms = Alarms()
        for alarm in restored:
            self.alarms.note(alarm)
        self._persist = persist
        self._faults = FaultIsolator()
        self._gateway = gateway
        self._config = config
        self._share = share
        self._evaluated: dict[str, dict[Key, bool]] = defaultdict(dict)
        """Whether each locally evaluated alarm is raised, by device. Reset on handover."""
        self._polled: set[str] = set()
        """The devices that this gateway polls, and whose alarm metrics it therefore exports."""
        self._warned_incomparable: dict[str, set[str]] = defaultdict(set)

    # -- Locally polled devices -------------------------------------------------------------------

    def take_device(self, device: DeviceConfig) -> None:
        """Export a device's raised alarms now, because it may not deliver a reading for hours."""
        self._polled.add(device.name)
        for mapping in device.limits:
            for side in _SIDES:
                key = (device.name, mapping, side)
                if key in self.alarms and self._is_monitored(*key):
                    self._export_metric(key)

    def check_limits(self, device: DeviceConfig, mapping: str, value: Any) -> None:
        """Compare a value with its limits."""
        limits = device.limits[mapping]
        numbers = comparable_numbers(device.schema.mappings[mapping], value)
        if not numbers:
            if mapping not in self._warned_incomparable[device.name]:
                self._warned_incomparable[device.name].add(mapping)
                text = "%s: %s is %r, which cannot be compared with its limit"
                _log.warning(text, device.name, mapping, value)
            return
        changes = self.alarms.judge(
            device.name,
            mapping,
            numbers,
            below=limits.below,
            above=limits.above,
            told_by=self._gateway,
            hold=limits.hold,
            hysteresis=limits.hysteresis,
            now=time.monotonic(),
        )
        self._publish_local(changes)
        sides: tuple[tuple[Side, float | None], ...] = (
            ("below", limits.below),
            ("above", limits.above),
        )
        for side, limit in sides:
            if limit is not None:
                self._update_metric((device.name, mapping, side))

    def cancel_pending(self, device: str, mapping: str | None = None) -> None:
        """Cancel pending alarms, because the time without a value must not count as hold time."""
        self.alarms.interrupt(device, mapping)

    def release_device(self, device: str) -> None:
        """Discard the local evaluation state of a device that this gateway no longer polls."""
        self.alarms.interrupt(device)
        self._polled.discard(device)
        self._evaluated.pop(device, None)
        self._warned_incomparable.pop(device, None)

    def tick(self) -> None:
        """Raise the pending alarms whose hold time has elapsed."""
        for alarm in self.alarms.due(time.monotonic()):
            with self._faults.isolate(alarm.device, "alarms"):
                self._publish_local([alarm])
                self._update_metric(alarm.key)

    def _publish_local(self, changes: list[Alarm]) -> None:
        """Report and count changes that this gateway detected, and share them with its peers."""
        for alarm in changes:
            self._report_change(alarm)
            if alarm.raised:
                device, mapping, side = alarm.key
                DEVICE_ALARM.execute({}, {"device": device, "mapping": mapping, "side": side})
            self._share(alarm)

    def _update_metric(self, key: Key) -> None:
        """Update an alarm's metric if its state has changed or has not been exported yet."""
        raised = key in self.alarms
        device, _, _ = key
        if self._evaluated[device].get(key) is not raised:
            self._evaluated[device][key] = raised
            self._export_metric(key)

    def _export_metric(self, key: Key) -> None:
        device, mapping, side = key
        raised = key in self.alarms
        STATE_ALARM.execute(
            {"raised_now": int(raised)}, {"device": device, "mapping": mapping, "side": side}
        )

    # -- Peer messages and reloads ----------------------------------------------------------------

    def receive_alarm(self, alarm: Alarm) -> None:
        """Handle another gateway's message about an alarm."""
        device = self._config().devices.get(alarm.device)
        # Ignoring unconfigured devices and mappings keeps a peer from exhausting memory.
        if device is None or alarm.mapping not in device.schema.mappings:
            return
        # A local reading is newer than a message from the gateway that polled the device before.
        if not self._is_local(alarm) and self.alarms.note(alarm):
            with self._faults.isolate(alarm.device, "alarms"):
                self._report_change(alarm)
                if alarm.device in self._polled and self._is_monitored(*alarm.key):
                    self._export_metric(alarm.key)

    def receive_reminder(self, alarm: Alarm) -> None:
        """Handle another gateway's reminder that an alarm is still raised."""
        # The sender's configuration may still have a limit that this gateway has already removed.
        if self._is_monitored(*alarm.key):
            self.receive_alarm(alarm)

    def local_alarms(self) -> list[Alarm]:
        """Return the raised alarms that this gateway evaluates itself."""
        return [alarm for alarm in self.alarms if self._is_local(alarm)]

    def remote_alarms(self) -> list[Alarm]:
        """Return the raised alarms whose current state only another gateway can confirm."""
        return [alarm for alarm in self.alarms if not self._is_local(alarm)]

    def answer_query(self, alarm: Alarm) -> Alarm | None:
        """Return the cleared alarm if another gateway wrongly considers it raised, or else None.

        The original message may have been lost, for example while a gateway was restarting.
        """
        if self._evaluated.get(alarm.device, {}).get(alarm.key) is not False:
            return None
        return replace(alarm, raised=False, told_by=self._gateway)

    def _is_local(self, alarm: Alarm) -> bool:
        return alarm.key in self._evaluated.get(alarm.device, {})

    def _is_monitored(self, device: str, mapping: str, side: Side) -> bool:
        """Return whether a value has a limit on this side, and a group polls it."""
        config = self._config()
        if not config.limited(device, mapping, side):
            return False
        return mapping in config.devices[device].polled_names()

    def reloaded(self) -> None:
        """Clear the alarms whose limit has been removed, or whose value is no longer polled."""
        for alarm in self.alarms.keep(self._is_monitored):
            with self._faults.isolate(alarm.device, "alarms"):
                self._report_change(alarm)

    def _report_change(self, alarm: Alarm) -> None:
        """Save the raised alarms, and emit the event for one that was raised or cleared."""
        self._persist(self.alarms)
        event = ALARM_RAISED if alarm.raised else ALARM_CLEARED
        metadata: AlarmRaisedMetadata = {
            "gateway": self._gateway,
            "device": alarm.device,
            "mapping": alarm.mapping,
            "side": alarm.side,
            "told_by": alarm.told_by,
        }
        device = self._config().devices.get(alarm.device)
        mapping = None if device is None else device.schema.mappings.get(alarm.mapping)
        if mapping is not None and mapping.unit is not None:
            metadata["unit"] = mapping.unit
        event.execute({"value": alarm.value, "limit": alarm.limit}, metadata)
