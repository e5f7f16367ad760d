# SPDX-License-Identifier: Apache-2.0
"""Threshold alarms with hold times and hysteresis, synchronized between gateways. No I/O."""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final, Literal, Self, TypeAlias

from heliograph.apps.gateway.config.alarm_limits import comparable_numbers
from heliograph.apps.gateway.events import (
    ALARM_CLEARED,
    ALARM_RAISED,
    DEVICE_ALARM,
    STATE_ALARM,
)
from heliograph.apps.gateway.fault_isolation import FaultIsolator

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from heliograph.apps.gateway.config.gateway_config import DeviceConfig, GatewayConfig
    from heliograph.apps.gateway.events import AlarmRaisedMetadata

Side: TypeAlias = Literal["above", "below"]
Key: TypeAlias = tuple[str, str, Side]
"""The device, mapping and side that identify an alarm."""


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
            side, raised = given["side"], given["raised"]
            texts = [given[name] for name in ("device", "mapping", "told_by")]
            value, limit = float(given["value"]), float(given["limit"])
            since = float(given.get("since", time.time()))  # earlier versions omit it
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
            found = min(samples) if side == "below" else max(samples)
            excess = limit - found if side == "below" else found - limit
            known = (device, mapping, side) in self._raised
            exceeded = excess > (-hysteresis if known else 0.0)
            if not (exceeded or known or device in self._pending):
                continue
            alarm = Alarm(device, mapping, side, exceeded, found, limit, told_by)
            if exceeded and not known and hold:
                pending = self._pending.get(device, {}).get(alarm.key)
                until = now + hold if pending is None else pending.until
                if pending is not None:
                    alarm = replace(alarm, since=pending.alarm.since)
                if now < until:
                    self._pending.setdefault(device, {})[alarm.key] = _Pending(until, alarm)
                    continue
            if self.note(alarm):
                changes.append(alarm)
        return changes

    def due(self, now: float) -> list[Alarm]:
        """Raise and return the pending alarms whose hold time has elapsed.

        `judge` alone would miss them, because an unchanged value may not be reported again.
        """
        pending = [each for device in self._pending.values() for each in device.values()]
        elapsed = [each.alarm for each in pending if each.until <= now]
        return [alarm for alarm in elapsed if self.note(alarm)]

    def interrupt(self, device: str, mapping: str | None = None) -> None:
        """Cancel the pending alarms of a device, or of one mapping, whose value is now unknown."""
        pending = self._pending.pop(device, {})
        if remaining := {
            key: each for key, each in pending.items() if mapping not in (None, key[1])
        }:
            self._pending[device] = remaining

    def note(self, alarm: Alarm) -> bool:
        """Record an alarm as raised or cleared, and return whether its state changed."""
        before = self._raised.get(alarm.key)
        known = before is not None
        self._pending.get(alarm.device, {}).pop(alarm.key, None)
        if alarm.raised:
            since = alarm.since if before is None else before.since
            self._raised[alarm.key] = replace(alarm, since=since)
        else:
            self._raised.pop(alarm.key, None)
        return known is not alarm.raised

    def keep(self, limited: Callable[[str, str, Side], bool]) -> list[Alarm]:
        """Clear and return the alarms whose limits have been removed.

        Args:
            limited: Returns whether a device's mapping has a limit on the given side.
        """
        obsolete = [each for key, each in self._raised.items() if not limited(*key)]
        self._pending = {
            device: {key: each for key, each in pending.items() if limited(*key)}
            for device, pending in self._pending.items()
        }
        cleared = [replace(each, raised=False) for each in obsolete]
        for each in cleared:
            self.note(each)
        return cleared


_log: Final = logging.getLogger("heliograph.gateway")


class AlarmWatch:
    """Tracks the alarms of all devices, including those that other gateways poll.

    Args:
        gateway: This gateway's name.
        config: Returns the current configuration.
        share: Sends an alarm that was raised or cleared locally to the other gateways.
        kept: The alarms that were raised when this gateway last stopped.
        keep: Persists all raised alarms. It is called whenever one is raised or cleared.
    """

    def __init__(
        self,
        gateway: str,
        config: Callable[[], GatewayConfig],
        share: Callable[[Alarm], object],
        restored: Iterable[Alarm] = (),
        keep: Callable[[Iterable[Alarm]], object] = lambda _: None,
    ) -> None:
        self.alarms: Alarms = Alarms()
        for alarm in restored:
            self.alarms.note(alarm)
        self._persist = keep
        self._faults = FaultIsolator()
        self._gateway = gateway
        self._config = config
        self._share = share
        self._evaluated: dict[str, dict[Key, bool]] = defaultdict(dict)
        """Whether each locally evaluated alarm is raised, by device. Reset on handover."""
        self._warned_incomparable: dict[str, set[str]] = defaultdict(set)

    # -- Locally polled devices -------------------------------------------------------------------

    def check_limits(self, device: DeviceConfig, mapping: str, value: Any) -> None:
        """Compare a value with its limits."""
        limits = device.limits[mapping]
        found = comparable_numbers(device.schema.mappings[mapping], value)
        if not found:
            if mapping not in self._warned_incomparable[device.name]:
                self._warned_incomparable[device.name].add(mapping)
                text = "%s: %s is %r, which cannot be compared with its limit"
                _log.warning(text, device.name, mapping, value)
            return
        changes = self.alarms.judge(
            device.name,
            mapping,
            found,
            below=limits.below,
            above=limits.above,
            told_by=self._gateway,
            hold=limits.hold,
            hysteresis=limits.hysteresis,
            now=time.monotonic(),
        )
        self._emit(changes)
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
        self._evaluated.pop(device, None)
        self._warned_incomparable.pop(device, None)

    def tick(self) -> None:
        """Raise the pending alarms whose hold time has elapsed."""
        for alarm in self.alarms.due(time.monotonic()):
            with self._faults.isolate(alarm.device, "alarms"):
                self._emit([alarm])
                self._update_metric(alarm.key)

    def _emit(self, changes: list[Alarm]) -> None:
        for alarm in changes:
            self._execute(alarm)
            if alarm.raised:
                device, mapping, side = alarm.key
                DEVICE_ALARM.execute({}, {"device": device, "mapping": mapping, "side": side})
            self._share(alarm)

    def _update_metric(self, key: Key) -> None:
        """Update an alarm's metric if its state has changed or has not been exported yet."""
        raised = key in self.alarms
        device, mapping, side = key
        if self._evaluated[device].get(key) is not raised:
            self._evaluated[device][key] = raised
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
                self._execute(alarm)

    def receive_reminder(self, alarm: Alarm) -> None:
        """Handle another gateway's reminder that an alarm is still raised."""
        # The sender's configuration may still have a limit that this gateway has already removed.
        if self._config().limited(*alarm.key):
            self.receive_alarm(alarm)

    def local_alarms(self) -> list[Alarm]:
        """Return the raised alarms that this gateway evaluates itself."""
        return [each for each in self.alarms if self._is_local(each)]

    def remote_alarms(self) -> list[Alarm]:
        """Return the raised alarms whose current state only another gateway can confirm."""
        return [each for each in self.alarms if not self._is_local(each)]

    def answer_query(self, alarm: Alarm) -> Alarm | None:
        """Return the cleared alarm if another gateway wrongly considers it raised, or else None.

        The original message may have been lost, for example while a gateway was restarting.
        """
        if self._evaluated.get(alarm.device, {}).get(alarm.key) is not False:
            return None
        return replace(alarm, raised=False, told_by=self._gateway)

    def _is_local(self, alarm: Alarm) -> bool:
        return alarm.key in self._evaluated.get(alarm.device, {})

    def reloaded(self) -> None:
        """Clear the alarms whose device or limit has been removed from the configuration."""
        for alarm in self.alarms.keep(self._config().limited):
            with self._faults.isolate(alarm.device, "alarms"):
                self._execute(alarm)

    def _execute(self, alarm: Alarm) -> None:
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
        known = None if device is None else device.schema.mappings.get(alarm.mapping)
        if known is not None and known.unit is not None:
            metadata["unit"] = known.unit
        event.execute({"value": alarm.value, "limit": alarm.limit}, metadata)
