# SPDX-License-Identifier: Apache-2.0
"""Which alarms are raised, as far as this gateway knows; without I/O."""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final, Literal, Self, TypeAlias

from heliograph.apps.gateway.config.alarm_limits import numbers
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
"""Device, mapping and side: what tells an alarm from others."""


@dataclass(frozen=True, slots=True)
class Alarm:
    """An alarm, raised or cleared.

    Attributes:
        device: Name of the device.
        mapping: Name of what was measured.
        side: On which side of its limit the value is, or was.
        raised: Whether it is raised; else it is cleared.
        value: The value that raised or cleared it.
        limit: The limit.
        told_by: The gateway that polls the device.
        since: When the value went beyond its limit, in seconds since the epoch.
    """

    device: str
    mapping: str
    side: Side
    raised: bool
    value: float
    limit: float
    told_by: str
    since: float = field(default_factory=time.time, compare=False)

    @property
    def key(self) -> Key:
        """The alarm's identity."""
        return self.device, self.mapping, self.side

    def message(self) -> dict[str, Any]:
        """Return the alarm as plain data."""
        return {name: getattr(self, name) for name in self.__slots__}

    @classmethod
    def parse(cls, given: Mapping[str, Any]) -> Self:
        """Make one of plain data.

        Raises:
            ValueError: It is not what an alarm is made of.
        """
        try:
            side, raised = given["side"], given["raised"]
            texts = [given[name] for name in ("device", "mapping", "told_by")]
            value, limit = float(given["value"]), float(given["limit"])
            since = float(given.get("since", time.time()))  # earlier versions do not say it
        except (KeyError, TypeError) as error:
            raise ValueError(f"{given!r} is no alarm: {error!r}") from None
        if side not in ("above", "below") or type(raised) is not bool:
            raise ValueError(f"{given!r} is no alarm")
        if not all(isinstance(text, str) for text in texts):
            raise ValueError(f"{given!r} is no alarm")
        device, mapping, told_by = texts
        return cls(device, mapping, side, raised, value, limit, told_by, since)


@dataclass(frozen=True, slots=True)
class _Waiting:
    until: float
    alarm: Alarm


class Alarms:
    """The alarms that are raised, and those that wait for their time to be raised."""

    def __init__(self) -> None:
        self._raised: dict[Key, Alarm] = {}
        self._waiting: dict[str, dict[Key, _Waiting]] = {}
        """By the names of devices, of which a gateway may have thousands."""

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
        """Compare a value with its limits; return the alarms that are raised or cleared by it.

        Args:
            device: Name of the device.
            mapping: Name of what was measured.
            value: The value; or several, of which the highest and the lowest count.
            below: The lower limit, if there is one.
            above: The upper limit, if there is one.
            told_by: The gateway that polls the device.
            hold: Seconds for which the value must be beyond its limit; see `due`.
            hysteresis: How far a value must be back within its limit.
            now: The time, in seconds of any clock that never goes back.
        """
        news = []
        several = value if isinstance(value, Sequence) else (value,)
        sides: tuple[tuple[Side, float | None], ...] = (("below", below), ("above", above))
        for side, limit in sides:
            if limit is None:
                continue
            found = min(several) if side == "below" else max(several)
            excess = limit - found if side == "below" else found - limit
            known = (device, mapping, side) in self._raised
            beyond = excess > (-hysteresis if known else 0.0)
            alarm = Alarm(device, mapping, side, beyond, found, limit, told_by)
            if beyond and not known and hold:
                waiting = self._waiting.get(device, {}).get(alarm.key)
                until = now + hold if waiting is None else waiting.until
                if waiting is not None:
                    alarm = replace(alarm, since=waiting.alarm.since)
                if now < until:
                    self._waiting.setdefault(device, {})[alarm.key] = _Waiting(until, alarm)
                    continue
            if self.note(alarm):
                news.append(alarm)
        return news

    def due(self, now: float) -> list[Alarm]:
        """Raise and return the alarms that have waited for their time.

        An unchanged value may not be reported again, so `judge` alone would miss them.
        """
        waiting = [each for device in self._waiting.values() for each in device.values()]
        ripe = [each.alarm for each in waiting if each.until <= now]
        return [alarm for alarm in ripe if self.note(alarm)]

    def interrupt(self, device: str, mapping: str | None = None) -> None:
        """Let what waits begin anew: the values of a device, or one of them, are not known now."""
        waiting = self._waiting.pop(device, {})
        if left := {key: each for key, each in waiting.items() if mapping not in (None, key[1])}:
            self._waiting[device] = left

    def note(self, alarm: Alarm) -> bool:
        """Keep or remove an alarm; return whether that is news."""
        before = self._raised.get(alarm.key)
        known = before is not None
        self._waiting.get(alarm.device, {}).pop(alarm.key, None)
        if alarm.raised:
            since = alarm.since if before is None else before.since
            self._raised[alarm.key] = replace(alarm, since=since)
        else:
            self._raised.pop(alarm.key, None)
        return known is not alarm.raised

    def keep(self, limited: Callable[[str, str, Side], bool]) -> list[Alarm]:
        """Clear the alarms that have no limit any more, and return them.

        Args:
            limited: Whether a device's mapping has a limit on a side.
        """
        gone = [each for key, each in self._raised.items() if not limited(*key)]
        self._waiting = {
            device: {key: each for key, each in waiting.items() if limited(*key)}
            for device, waiting in self._waiting.items()
        }
        cleared = [replace(each, raised=False) for each in gone]
        for each in cleared:
            self.note(each)
        return cleared


_log: Final = logging.getLogger("heliograph.gateway")


class AlarmWatch:
    """The alarms of all devices, those of other gateways included.

    Args:
        config: Returns what the gateway's file holds now.
        share: Called with each alarm that is raised or cleared here, to tell the other gateways.
        kept: The alarms that were raised when this gateway ended.
        keep: Called with all raised alarms when one was raised or cleared.
    """

    def __init__(
        self,
        gateway: str,
        config: Callable[[], GatewayConfig],
        share: Callable[[Alarm], object],
        kept: Iterable[Alarm] = (),
        keep: Callable[[Iterable[Alarm]], object] = lambda _: None,
    ) -> None:
        self.alarms: Alarms = Alarms()
        for alarm in kept:
            self.alarms.note(alarm)
        self._keep = keep
        self._faults = FaultIsolator()
        self._gateway = gateway
        self._config = config
        self._share = share
        self._judged: dict[str, dict[Key, bool]] = defaultdict(dict)
        """Device -> what this gateway has compared itself since it polls it -> whether raised."""
        self._unjudged: dict[str, set[str]] = defaultdict(set)

    # -- Of the devices that are polled here ------------------------------------------------------

    def valued(self, device: DeviceConfig, mapping: str, value: Any) -> None:
        """Compare a value with its limits."""
        limits = device.limits[mapping]
        found = numbers(device.schema.mappings[mapping], value)
        if not found:
            if mapping not in self._unjudged[device.name]:
                self._unjudged[device.name].add(mapping)
                text = "%s: %s is %r, which cannot be compared with its limit"
                _log.warning(text, device.name, mapping, value)
            return
        news = self.alarms.judge(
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
        self._emit(news)
        sides: tuple[tuple[Side, float | None], ...] = (
            ("below", limits.below),
            ("above", limits.above),
        )
        for side, limit in sides:
            if limit is not None:
                self._show((device.name, mapping, side))

    def interrupted(self, device: str, mapping: str | None = None) -> None:
        """Raise no alarm for the time in which a value is not known."""
        self.alarms.interrupt(device, mapping)

    def given_up(self, device: str) -> None:
        """Forget what was compared here: another gateway does it from now on."""
        self.alarms.interrupt(device)
        self._judged.pop(device, None)
        self._unjudged.pop(device, None)

    def look(self) -> None:
        """Raise the alarms whose values have been beyond their limits for long enough."""
        for alarm in self.alarms.due(time.monotonic()):
            with self._faults.isolate(alarm.device, "alarms"):
                self._emit([alarm])
                self._show(alarm.key)

    def _emit(self, news: list[Alarm]) -> None:
        for alarm in news:
            self._execute(alarm)
            if alarm.raised:
                device, mapping, side = alarm.key
                DEVICE_ALARM.execute({}, {"device": device, "mapping": mapping, "side": side})
            self._share(alarm)

    def _show(self, key: Key) -> None:
        """Set the metric of an alarm, if it is not set yet."""
        raised = key in self.alarms
        device, mapping, side = key
        if self._judged[device].get(key) is not raised:
            self._judged[device][key] = raised
            STATE_ALARM.execute(
                {"raised_now": int(raised)}, {"device": device, "mapping": mapping, "side": side}
            )

    # -- Of other gateways, and of the file -------------------------------------------------------

    def told(self, alarm: Alarm) -> None:
        """Handle another gateway's message about an alarm."""
        device = self._config().devices.get(alarm.device)
        # What is not in this gateway's file is left out, so that no peer can fill its memory.
        if device is None or alarm.mapping not in device.schema.mappings:
            return
        # A value that was read here is newer than the message of the gateway that polled before.
        if not self._knows(alarm) and self.alarms.note(alarm):
            with self._faults.isolate(alarm.device, "alarms"):
                self._execute(alarm)

    def reminded(self, alarm: Alarm) -> None:
        """Handle another gateway's word that an alarm is still raised."""
        # The other one may still have a file whose limit this gateway has dropped already.
        if self._config().limited(*alarm.key):
            self.told(alarm)

    def certain(self) -> list[Alarm]:
        """Find the raised alarms whose values this gateway compares itself."""
        return [each for each in self.alarms if self._knows(each)]

    def doubtful(self) -> list[Alarm]:
        """Find the raised alarms of which only another gateway can know whether they still are."""
        return [each for each in self.alarms if not self._knows(each)]

    def answer(self, alarm: Alarm) -> Alarm | None:
        """Say of an alarm that another gateway takes for raised that it is cleared, if it is.

        One message about an alarm may be lost, for example while a gateway is restarted.
        """
        if self._judged.get(alarm.device, {}).get(alarm.key) is not False:
            return None
        return replace(alarm, raised=False, told_by=self._gateway)

    def _knows(self, alarm: Alarm) -> bool:
        return alarm.key in self._judged.get(alarm.device, {})

    def reloaded(self) -> None:
        """Clear the alarms that have lost their device or their limit."""
        for alarm in self.alarms.keep(self._config().limited):
            with self._faults.isolate(alarm.device, "alarms"):
                self._execute(alarm)

    def _execute(self, alarm: Alarm) -> None:
        self._keep(self.alarms)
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
