# SPDX-License-Identifier: Apache-2.0
"""Polls this gateway's devices, and tracks their status, stale values and overloaded lines."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, Final, Literal, Self

from heliograph import modboss
from heliograph._tools import plausibility
from heliograph.apps.gateway._config.gateway_config import DeviceConfig
from heliograph.apps.gateway._devices.connections import configure_link, create_device
from heliograph.apps.gateway._devices.readings import Subscribers
from heliograph.apps.gateway._devices.values import Missing, Values, ValueWatch
from heliograph.apps.gateway._events import (
    DEVICE_FAILING,
    DEVICE_RECOVERED,
    STATE_DEVICE,
    VALUE_DOUBTED,
    DeviceRecoveredMetadata,
)
from heliograph.apps.gateway._fault_isolation import FaultIsolator
from heliograph.apps.gateway._retries import retry_policy
from heliograph.apps.gateway._shared_link import SharedLink, shared_device_of
from heliograph.modboss import AsyncDevice, Link, Polling
lazy from heliograph.modboss import PollGroup, Update

_OVERLOAD_WINDOW_S: Final = 60.0
"""How long readings are counted per overload check. Chosen to outlast a few timeouts."""
_MAX_SKIPPED_RATIO: Final = 0.2
"""The fraction of readings that may be skipped before a line is reported as too slow."""


@dataclass(slots=True)
class DeviceLine:
    """The connection to one address, and the devices that share it."""

    key: str
    """Its key in `Polls._lines`, which stays the same even if a symlink to the port changes."""
    link: Link
    users: dict[str, DeviceConfig] = field(default_factory=dict)
    problem: Exception | None = None
    """Set while the line is too slow for the poll intervals of its devices."""
    _window_s: float = 0.0
    _due: float = 0.0
    _skipped: int = 0
    _unanswered_s: float = 0.0
    """The link's `unanswered_s` at the start of the window."""

    @property
    def place(self) -> str:
        """The physical address, with symlinks resolved to their current target."""
        return next(iter(self.users.values())).transport.place

    def apply_timing(self, changed: DeviceConfig) -> None:
        """Update the connection's timing after the device `changed` was added or removed.

        Most devices have no requirements and a line may have hundreds, so the scan is skipped
        unless `changed` has one.
        """
        opts_out = not (changed.demotion and changed.probes)
        if changed.connect_delay or changed.close_after is not None or opts_out:
            configure_link(self.link, self.users.values())

    def count(self, due: float, skipped: int) -> None:
        """Count the readings that were due, and those that were skipped, since the last call."""
        self._due += due
        self._skipped += skipped

    def check_load(self, elapsed_s: float) -> None:
        """Advance by `elapsed_s`, and update `problem` at the end of each window."""
        self._window_s += elapsed_s
        if self._window_s < _OVERLOAD_WINDOW_S:
            return
        share = min(self._skipped / self._due, 1.0) if self._due else 0.0
        unanswered_s = self.link.unanswered_s - self._unanswered_s
        self._unanswered_s = self.link.unanswered_s
        self.problem = None
        # A single skipped reading may be due to a lost response.
        if share > _MAX_SKIPPED_RATIO and self._skipped > 1:
            fix = "; increase `every` for its devices, or read fewer names"
            if unanswered_s > _MAX_SKIPPED_RATIO * self._window_s:
                fix = (
                    f", as timeouts took {unanswered_s:.0f} s; look for an unresponsive device at "
                    "this address or a converter that sends heartbeats, or lower `timeout`"
                )
            self.problem = TimeoutError(
                f"too slow: {share:.0%} of the readings were skipped in the last minute{fix}"
            )
        self._window_s = self._due = 0.0
        self._skipped = 0


MIN_STALE_AFTER_S = 10.0
"""The minimum time without a completed cycle after which a group's values are considered stale."""
_SUSPEND_THRESHOLD_S: Final = 5.0
"""A longer gap between ticks means that the process or its machine was suspended."""
_PLAUSIBILITY_INTERVAL_S: Final = 10
"""How often a device's values are checked for plausibility."""
REJECTED_RETRY_NS = 600_000_000_000
"""How long until registers that a device rejected are read again."""
UNANSWERED_RETRY_NS = 3_600_000_000_000
"""How long until registers that got no response are read again. Each attempt costs a timeout."""

type DeviceState = Literal["starting", "ok", "failing", "silent", "disabled"]


@dataclass(frozen=True, slots=True)
class Status:
    """The status of a device that this gateway polls.

    Attributes:
        state: `"starting"` until the first response or failure, then `"ok"` or `"failing"`. A
            device that fails during its `silent_hours` is `"silent"` instead, and one that a
            mistake has turned off is always `"disabled"`.
        since: When the device entered this state, in seconds since the epoch.
    """

    state: DeviceState
    since: float
    failure: str = ""
    missing: dict[str, Missing] = field(default_factory=dict)
    doubts: dict[str, str] = field(default_factory=dict)
    """The reason why each implausible value can't be right, by mapping name."""
    duration_s: float = 0.0
    """Seconds in this state, unaffected by changes to the system clock."""
    doubts_since: float | None = None
    """When the oldest of `doubts` was raised, in seconds since the epoch."""
    demoted: bool = False
    """Whether the device is polled less often, to leave the line to the others."""


@dataclass(frozen=True, slots=True)
class _Failing:
    """A group's latest error, and when it started failing, in monotonic nanoseconds."""

    since: int
    failure: Exception


@dataclass(slots=True)
class _CycleTiming:
    """The timing of a group's poll cycles, used to detect stale values."""

    at: float
    """The wall-clock timestamp of the latest cycle, which only serves to identify it."""
    since: float
    """When that cycle was first observed, in seconds on the monotonic clock."""
    interval_s: float = 0.0
    """Seconds between the last two cycles."""


@dataclass(slots=True)
class _GroupHealth:
    """What has been observed and reported about one poll group.

    Attributes:
        timing: The timing of its cycles, or None before the first tick.
        missed: Its total of skipped readings at the previous tick.
        is_reported: Whether `gateway.device.failing` has been emitted for the current outage.
        exported_failing: The last value of the `gateway.device.failing` metric, if any.
    """

    timing: _CycleTiming | None = None
    missed: int = 0
    is_reported: bool = False
    exported_failing: int | None = None


@lru_cache(64)
def _plausibility_rules(schema: type[modboss.Schema]) -> plausibility.Plausibility:
    """Return a schema's rules. Its devices share them, because building them takes milliseconds."""
    return plausibility.Plausibility(schema.mappings)


@dataclass(slots=True)
class _PolledDevice:
    """The state of a device that this gateway polls."""

    config: DeviceConfig
    line: DeviceLine
    device: AsyncDevice[Any]
    groups: list[PollGroup]
    values: Values
    failing: dict[str, _Failing] = field(default_factory=dict)
    """The failing groups, by name."""
    health: dict[str, _GroupHealth] = field(init=False)
    """The health of every group, by name."""
    rejected_retried_at: int = field(init=False)
    """When rejected registers were last retried."""
    unanswered_retried_at: int = field(init=False)
    """When unanswered registers were last retried."""
    state: DeviceState = "starting"
    since: float = field(init=False)
    """When the device entered `state`, in seconds since the epoch."""
    entered_at: float = field(init=False)
    """The same time, in seconds on the monotonic clock."""
    schema: Any = None
    """The schema from which `rules` was built. A SunSpec device's changes once it is read."""
    rules: plausibility.Watch | None = None
    checked_cycles: tuple[float, ...] = ()
    """The timestamps of the cycles that were last checked for plausibility."""

    def __post_init__(self) -> None:
        self.rejected_retried_at = self.unanswered_retried_at = time.monotonic_ns()
        self.since = time.time()
        self.entered_at = time.monotonic()
        self.health = {group.name: _GroupHealth() for group in self.groups}
        if self.config.disabled:
            self.state = "disabled"

    @property
    def is_demoted(self) -> bool:
        return self.line.link.find_demotion(self.config.unit) is not None

    @property
    def working_groups(self) -> list[PollGroup]:
        return [group for group in self.groups if group.name not in self.failing]

    def update_state(self) -> None:
        """Derive the device's state from its groups, after one has responded or failed."""
        state: DeviceState
        if any(health.exported_failing for health in self.health.values()):
            state = "failing"
        elif self.failing:
            state = "silent"
        else:
            state = "ok"
        if state != self.state:
            self.state = state
            self.since = time.time()
            self.entered_at = time.monotonic()

    def doubts(self, now: float) -> list[plausibility.Doubt]:
        """Check the latest values, and return any new plausibility warnings."""
        current_groups = [
            group for group in self.groups if group.at and group.name not in self.failing
        ]
        times = tuple(group.at for group in current_groups)
        if not times or times == self.checked_cycles:
            return []
        self.checked_cycles = times
        if self.rules is None or self.schema is not self.device.schema:
            self.schema = self.device.schema
            self.rules = plausibility.Watch(_plausibility_rules(self.schema))
        values = {name: value for group in current_groups for name, value in group.values.items()}
        old_names = {
            name
            for group in current_groups
            if group.at < max(times) - _PLAUSIBILITY_INTERVAL_S
            for name in group.values
        }
        return self.rules.take(values, now, old_names)

    def status(self) -> Status:
        # Prefer the group's own error, which is the latest. It has none if its values went stale
        # or exporting them raised.
        failures = [
            group.failure or self.failing[group.name].failure
            for group in self.groups
            if group.name in self.failing
        ]
        messages = dict.fromkeys(str(failure) or type(failure).__name__ for failure in failures)
        doubts = {} if self.rules is None else self.rules.doubts
        raised = None if self.rules is None else self.rules.since
        return Status(
            self.state,
            self.since,
            failure="; ".join(messages),
            missing=dict(self.values.missing),
            doubts={name: str(doubt) for name, doubt in doubts.items()},
            duration_s=time.monotonic() - self.entered_at,
            doubts_since=None if raised is None else time.time() - (time.monotonic() - raised),
            demoted=self.is_demoted,
        )


class Polls:
    """Polls devices and emits the events for their values.

    Devices at the same address share one link, because most fieldbus gateways accept only one
    connection.
    """

    def __init__(self, gateway: str, watch: ValueWatch) -> None:
        self.subscribers: Subscribers = Subscribers()
        self._gateway = gateway
        self._alarm_watch = watch
        self._polling = Polling(on_cycle=self._on_cycle)
        self._faults = FaultIsolator()
        self._unstarted: dict[str, tuple[DeviceConfig, Status]] = {}
        """Devices whose setup raised an exception. It is retried on every tick."""
        self._devices: dict[str, _PolledDevice] = {}
        self._lines: dict[str, DeviceLine] = {}
        self._last_tick = time.monotonic()

    async def __aenter__(self) -> Self:
        await self._polling.__aenter__()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._polling.__aexit__(*exc)
        for line in self._lines.values():
            with self._faults.isolate(line.key, "closing the connection"):
                await line.link.close()
        self._lines.clear()

    def statuses(self) -> dict[str, Status]:
        """Return the status of each polled device, by name."""
        statuses = {name: polled.status() for name, polled in self._devices.items()}
        statuses |= {name: status for name, (_, status) in self._unstarted.items()}
        return dict(sorted(statuses.items()))

    def status(self, name: str) -> Status | None:
        """Return a device's status, or None if its polling hasn't started on this gateway."""
        polled = self._devices.get(name)
        return None if polled is None else polled.status()

    def slow_lines(self) -> dict[str, Exception]:
        """Return an error for each connection that is too slow for its devices, by address."""
        return {
            str(line.link.transport): line.problem
            for line in self._lines.values()
            if line.problem is not None
        }

    def device(self, name: str) -> AsyncDevice[Any] | None:
        """Return a device by name, or None if this gateway is not polling it."""
        polled = self._devices.get(name)
        return None if polled is None else polled.device

    def mappings(self, name: str) -> Mapping[str, modboss.Mapping]:
        """Return a device's mappings by name. The result is empty until they are known."""
        polled = self._devices.get(name)
        return {} if polled is None else polled.device.schema.mappings

    def groups(self, name: str) -> Sequence[PollGroup]:
        """Return a device's poll groups, which hold its latest values."""
        polled = self._devices.get(name)
        return () if polled is None else polled.groups

    def supplied_names(self, name: str) -> Collection[str]:
        """Return the mappings for which a device has had a value since its polling started."""
        polled = self._devices.get(name)
        return () if polled is None else polled.values.supplied_names

    def republish(self, name: str, mapping: str) -> None:
        """Pass a device's value to the subscribers when it is next read, even if unchanged."""
        if (polled := self._devices.get(name)) is not None:
            polled.values.republish(mapping)

    def add_device(self, config: DeviceConfig) -> None:
        """Start polling a device. If its setup fails, the device is failing until a retry works."""
        try:
            self._start(config)
        except Exception as error:  # noqa: BLE001 - only this device may fail
            self._faults.log(config.name, "setup", error)
            status = Status("failing", time.time(), str(error) or type(error).__name__)
            self._unstarted.setdefault(config.name, (config, status))
        else:
            self._unstarted.pop(config.name, None)

    def _find_line(self, config: DeviceConfig) -> DeviceLine:
        """Return the existing connection to a device's address, or a new one."""
        key = place = config.transport.place
        path, port = config.transport.address
        if port is None:
            # A symlink to a serial port changes its target when the adapter is replugged. Lines
            # are therefore keyed by the configured path, and aliases are matched by current target.
            aliases = (line_key for line_key, line in self._lines.items() if line.place == place)
            key = path if path in self._lines else next(aliases, path)
        return self._lines.get(key) or DeviceLine(key, SharedLink(config.transport))

    def _start(self, config: DeviceConfig) -> None:
        line = self._find_line(config)
        device = create_device(config, line.link)
        retry = retry_policy(config)
        if config.shared or config.writes:
            shared_device_of(device)  # start tracking its responses
        values = Values(device, config, self._alarm_watch, self.subscribers)
        groups: list[PollGroup] = []
        if config.disabled:  # it is only connected to end its leases
            config = replace(config, groups=())
            values.reading.failing = True  # replaces an "online" that an MQTT broker retains
        try:
            for group in config.groups:
                names = "all" if group.names is None else group.names
                groups.append(
                    self._polling.add(
                        device, names, every=group.every, group=group.name, retry=retry
                    )
                )
        except Exception:
            for added in groups:
                self._polling.remove(added)
            raise
        self._lines[line.key] = line
        line.users[config.name] = config
        line.apply_timing(config)
        self._devices[config.name] = _PolledDevice(config, line, device, groups, values)

    async def release(self, name: str) -> None:
        """Stop polling a device, and close its connection unless other devices use it."""
        if self._unstarted.pop(name, None) is not None:
            return
        polled = self._devices.pop(name)
        for group in polled.groups:
            self._polling.remove(group)
        line = polled.line
        del line.users[name]
        if line.users:
            line.apply_timing(polled.config)
        else:
            del self._lines[line.key]
            await line.link.close()

    def _on_cycle(self, update: Update) -> None:
        """Process a poll cycle synchronously, so that the next one can't overwrite its values."""
        polled = self._devices.get(update.device.name)
        # A device that was released during the cycle now belongs to another gateway.
        if polled is None or update.group not in polled.groups:
            return
        try:
            self._apply_update(polled, update)
            polled.values.flush_reading()
        except Exception as error:  # noqa: BLE001 - only this device may fail
            self._faults.log(polled.config.name, "polling", error)
            if update.group.name not in polled.failing:
                with self._faults.isolate(polled.config.name, "polling"):
                    self._fail_group(polled, update.group, error)
                    polled.values.flush_reading()

    def _apply_update(self, polled: _PolledDevice, update: Update) -> None:
        was_failing = update.group.name in polled.failing
        if update.failure is None:
            polled.values.take(update, export_all=was_failing)
            polled.values.repeat(update)
            # This comes last, because a group has not recovered if exporting its values raises.
            self._report(polled, update.group.name, polled.failing.pop(update.group.name, None))
        else:
            self._fail_group(polled, update.group, update.failure)
        if was_failing != (update.group.name in polled.failing):
            self._poll_slower_groups(polled, update.group)

    def _poll_slower_groups(self, polled: _PolledDevice, group: PollGroup) -> None:
        """Poll a device's slower groups now, because `group` has just failed or recovered.

        Otherwise, an hourly group would keep a dead device's values current for up to an hour. The
        groups are polled rather than failed, since the error may only affect some registers.
        """
        is_failing = group.name in polled.failing
        for other in polled.groups:
            is_slower = (other.every or 0.0) > (group.every or 0.0)
            if is_slower and (other.name in polled.failing) != is_failing:
                self._polling.restart(other)

    def _fail_group(self, polled: _PolledDevice, group: PollGroup, failure: Exception) -> None:
        """Mark a group as failing, and end the series that no other group still reads."""
        before = polled.failing.get(group.name)
        since = time.monotonic_ns() if before is None else before.since
        polled.failing[group.name] = _Failing(since, failure)
        if before is None:  # even during silent hours, when no event is emitted
            polled.values.reading.failing = True
        self._report(polled, group.name, before)
        still_read = {mapping for other in polled.working_groups for mapping in other.names}
        polled.values.end(mapping for mapping in group.names if mapping not in still_read)

    def tick(self) -> None:
        """Run the periodic checks that don't depend on a response. Call about once a second."""
        now = time.monotonic()
        elapsed_s = now - self._last_tick
        self._last_tick = now
        for line in self._lines.values():
            line.check_load(elapsed_s)
        for config, _ in [*self._unstarted.values()]:
            self.add_device(config)
        for number, polled in enumerate(self._devices.values()):
            # The checks are staggered, to keep each tick short.
            if (int(now) + number) % _PLAUSIBILITY_INTERVAL_S == 0:
                self.subscribers.call(
                    "plausibility", polled.config.name, self._check_plausibility, polled, now
                )
            with self._faults.isolate(polled.config.name, "monitoring"):
                self._tick_device(polled, elapsed_s)

    def _tick_device(self, polled: _PolledDevice, elapsed_s: float) -> None:
        # Time during which this process was suspended doesn't count against the device.
        if elapsed_s > _SUSPEND_THRESHOLD_S:
            for health in polled.health.values():
                if health.timing is not None:
                    health.timing.since += elapsed_s
        for group in polled.groups:
            self._count_skipped(polled, group, elapsed_s)
            self._check_staleness(polled, group)
        if polled.is_demoted and (working_groups := polled.working_groups):
            # Other requests caused this. A poll shows whether the device only ignores those.
            self._polling.restart(min(working_groups, key=lambda group: group.every or 0.0))
        if polled.config.silent_hours:  # they may have started or ended
            polled.values.silence_missing()
            for name, failing in polled.failing.items():
                self._report(polled, name, failing)
        polled.values.flush_reading()
        now = time.monotonic_ns()
        if polled.device.refusals and now - polled.rejected_retried_at > REJECTED_RETRY_NS:
            # A module may have been added, or the firmware updated.
            silent = now - polled.unanswered_retried_at > UNANSWERED_RETRY_NS
            polled.device.refusals.forget(silent=silent)
            polled.rejected_retried_at = now
            if silent:
                polled.unanswered_retried_at = now

    def _check_plausibility(self, polled: _PolledDevice, now: float) -> None:
        """Emit `gateway.value.doubted` for values that have become implausible."""
        for warning, text in plausibility.summaries(polled.doubts(now)):
            VALUE_DOUBTED.execute(
                {}, {"device": polled.config.name, "mapping": warning.name, "doubt": text}
            )

    def _count_skipped(self, polled: _PolledDevice, group: PollGroup, elapsed_s: float) -> None:
        """Add a group's due and skipped readings to its line's totals, unless it is failing."""
        health = polled.health[group.name]
        skipped = group.missed - health.missed
        health.missed = group.missed
        if (
            group.every is not None
            and group.name not in polled.failing
            and elapsed_s < _SUSPEND_THRESHOLD_S
        ):
            polled.line.count(elapsed_s / group.every, skipped)

    def _check_staleness(self, polled: _PolledDevice, group: PollGroup) -> None:
        """Fail a group whose next cycle is overdue.

        A cycle may involve many attempts, each on a new connection, and reports nothing until the
        last one fails. Without this check, old values would look current in the meantime.
        """
        now = time.monotonic()
        health = polled.health[group.name]
        timing = health.timing
        if timing is None or timing.at != group.at:
            interval_s = 0.0 if timing is None else now - timing.since
            health.timing = _CycleTiming(group.at, now, interval_s)
            return
        waited = now - timing.since
        allowed = max(MIN_STALE_AFTER_S, 3 * timing.interval_s, 3 * (group.every or 0.0))
        if group.at and waited > allowed and group.name not in polled.failing:
            failure = TimeoutError(
                f"no values for {waited:.0f} s; the gateway keeps requesting them"
            )
            self._apply_update(polled, group.update({}, failure))

    def _report(self, polled: _PolledDevice, group: str, before: _Failing | None) -> None:
        """Update the device's state, and emit events if a group has failed or recovered."""
        failing = polled.failing.get(group)
        health = polled.health[group]
        metadata: DeviceRecoveredMetadata = {
            "gateway": self._gateway,
            "device": polled.config.name,
            "group": group,
        }
        is_unexpected = failing is not None and not polled.config.sleeps
        if failing is not None and is_unexpected and not health.is_reported:
            health.is_reported = True
            DEVICE_FAILING.execute({}, {**metadata, "failure": failing.failure})
        elif failing is None and before is not None and health.is_reported:
            health.is_reported = False
            DEVICE_RECOVERED.execute({"since_silent": time.monotonic_ns() - before.since}, metadata)
        failing_now = int(is_unexpected)
        if health.exported_failing != failing_now:
            health.exported_failing = failing_now
            STATE_DEVICE.execute(
                {"failing_now": failing_now}, {"device": polled.config.name, "group": group}
            )
        polled.update_state()
