# SPDX-License-Identifier: Apache-2.0
"""Periodic polling of many Modbus devices, with a stream of changes.

    polling = Polling()
    polling.add(boiler, ["flow_temp", "return_temp"], every=1.0, dead_bands={"flow_temp": 0.2})
    polling.add(boiler, ["serial_number"], every=None, group="static")
    async with polling:
        async for update in polling.updates():
            print(update.device.name, update.changed)

Each group runs in its own asyncio task, so a slow or dead device only delays the devices that
share its link. A failing group is polled with exponential backoff until it responds again.
While its unit is demoted (see `_links.demotion`), most of its cycles fail without a request.

Polling requires asyncio.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextvars import Context
from dataclasses import replace
from typing import Any, Final, Self, Unpack

from heliograph import EMPTY, Error, Ok
from heliograph._util.background import background_context
from heliograph._util.backoff import exponential_backoff
from heliograph._util.public_classes import set_module
from heliograph._util.randomness import rng
from heliograph.modboss._device import AsyncDevice, Device
from heliograph.modboss._engine.planner import planner_of
from heliograph.modboss._links.loop_thread import is_asyncio_running
from heliograph.modboss._links.scheduler import polling_task
from heliograph.modboss._operations import Name, ReadOptions
from heliograph.modboss._poll_groups import PollGroup, Update
from heliograph.modboss._schemas.field import Field
from heliograph.modboss.errors import DeviceError, OptionError, RefusedError, UndecodedError
from heliograph.modboss.events import (
    POLL_CYCLE,
    POLL_MISSED,
    POLL_VALUE_MISSING,
    POLL_VALUE_REJECTED,
    POLL_VALUE_RETURNED,
)
from heliograph.modboss.faults import DemotedError
from heliograph.poller import Clock, MonotonicClock, Schedule
from heliograph.poller._schedule import MIN_RUN_GAP_NS

__all__ = ["PollGroup", "Polling", "Update"]

_log: Final = logging.getLogger("heliograph.modboss")

_NS_PER_S: Final = 1_000_000_000
# Groups are staggered over a few time slots. This avoids sending hundreds of requests at the same
# moment but still batches them, since waking an idle event loop costs more than a request.
_MAX_SLOT_NS: Final = _NS_PER_S // 10
_SLOT_COUNT: Final = 10
# The backoff is capped according to how long the failure took. A fast failure, such as a refused
# connection, doesn't delay other devices, so its low cap lets polling resume soon after recovery.
# For timeouts, the cap is high enough that they use about a tenth of the connection's time.
_MIN_BACKOFF_CAP_NS: Final = 5 * _NS_PER_S
_BACKOFF_CAP_FACTOR: Final = 10
_FAILURES_BEFORE_BACKOFF: Final = 3
"""Consecutive failures tolerated from a device that has responded before, whose link may only be
lossy. If a third of all requests are lost, about one attempt in twenty starts such a streak."""
_DEFAULT_MAX_BACKOFF_S: Final = 30.0
# A unit's groups wake for its turn in random order, since the unit may ignore one group's reads.
_TURN_JITTER_S: Final = (0.002, 0.02)
_OK: Final = Ok(None)


@set_module("heliograph.modboss")
class Polling:
    """Polls groups of mappings on many devices, each at its own interval.

    Use `async with` to start and stop polling, or `run` to poll until cancelled. Each read starts
    its own trace, and has the fields that were bound when polling started.

    Args:
        max_backoff: Maximum backoff in seconds for a failing group. The delay doubles with each
            failure, except for the first few of a device that has responded before. A failing
            group with a longer interval is retried after `max_backoff` seconds. 0 disables both
            the backoff and these early retries. The default is 30, or up to 120 for a unit that
            its link has demoted. An explicit value applies to demoted units too.
        clock: The time source. Defaults to the monotonic clock.
        on_cycle: Called after every cycle, even if nothing changed. Unlike a slow consumer of
            `updates`, it sees every value. If it raises, polling continues, and the first
            exception is logged.

    Raises:
        ValueError: `max_backoff` is negative or not finite.
    """

    def __init__(
        self,
        *,
        max_backoff: float | None = None,
        clock: Clock | None = None,
        on_cycle: Callable[[Update], object] | None = None,
    ) -> None:
        self._limits_demotion = max_backoff is not None
        if max_backoff is None:
            max_backoff = _DEFAULT_MAX_BACKOFF_S
        if not 0 <= max_backoff < math.inf:
            raise ValueError(
                f"max_backoff is {max_backoff}; it must be a non-negative number of seconds"
            )
        self._max_backoff_ns = round(max_backoff * 1e9)
        self._clock: Clock = MonotonicClock() if clock is None else clock
        self._on_cycle = on_cycle
        self._on_cycle_has_failed = False
        self._groups: dict[PollGroup, asyncio.Task[None] | None] = {}
        self._in_cycle: set[PollGroup] = set()
        self._readers: list[_UpdateQueue] = []
        self._running = False
        self._added_count = 0
        self._context: Context = Context()  # the context that started polling, without its span

    def __repr__(self) -> str:
        return f"<Polling of {len(self._groups)} groups, {'on' if self._running else 'off'}>"

    # -- Groups -----------------------------------------------------------------------------------

    def add(
        self,
        device: AsyncDevice[Any],
        names: Name | Iterable[Name] = "all",
        *,
        every: float | None,
        group: str = "default",
        dead_bands: Mapping[str, float] = EMPTY,
        **options: Unpack[ReadOptions],
    ) -> PollGroup:
        """Add a group of mappings to poll.

        Args:
            device: The device to poll.
            names: A name, an iterable of names, or `"all"` for every readable mapping.
            every: The polling interval in seconds. None reads static values once, retrying until
                the read succeeds.
            group: The group's name in events. Reuse a few names across devices to keep metric
                cardinality low.
            dead_bands: By mapping name, how much a number must differ from its last reported
                value to count as changed.
            options: Options of `AsyncDevice.read`, with two different defaults. `retry` is None,
                since the next cycle is the retry. `on_decode_error` is `"omit"`; with `"raise"`,
                one undecodable value fails the whole cycle.

        Raises:
            UnknownNamesError: A name is not in the schema.
            NotReadableError: A mapping is write-only.
            DuplicateNamesError: A name occurs more than once.
            TypeError: The device is not an `AsyncDevice`.
            OptionError: The interval is not positive, or a deadband is negative or names a mapping
                outside the group.
        """
        raw_device: object = device  # callers may ignore the annotation
        if isinstance(raw_device, Device):
            raise TypeError(f"{raw_device!r} is synchronous; polling requires an AsyncDevice")
        follows = device.finds_names and names == "all"
        group_names = _resolve_names(device, names)
        if every is not None and not 0 < every < math.inf:
            raise OptionError(
                f"every is {every}; it must be a positive number of seconds, or None to read once"
            )
        bands = dict(zip(map(_name_of, dead_bands), dead_bands.values(), strict=True))
        for name, band in bands.items():
            if name not in group_names:
                raise OptionError(f"dead band of {name!r}: that mapping is not in the group")
            if not 0 <= band < math.inf:
                raise OptionError(f"dead band of {name!r} is {band}; it must be non-negative")
        read_options: ReadOptions = {"retry": None, "on_decode_error": "omit", **options}
        poll_group = PollGroup(
            device,
            group,
            () if follows else group_names,
            every,
            bands,
            device.reading("all" if follows else group_names, **read_options),
            self._added_count,
            follows=follows,
        )
        self._groups[poll_group] = None
        self._added_count += 1
        if self._running:
            self._start_task(poll_group)
        return poll_group

    def remove(self, group: PollGroup) -> None:
        """Stop polling a group and cancel its in-flight read.

        Raises:
            LookupError: The group does not belong to this instance.
        """
        try:
            task = self._groups.pop(group)
        except KeyError:
            raise LookupError(f"{group!r} is not polled here") from None
        if task is not None:
            task.cancel()

    def restart(self, group: PollGroup) -> None:
        """Restart a group's schedule, so that it is polled within a second, even if demoted.

        This does nothing if the group is being read, or isn't being polled.
        """
        task = self._groups.get(group)
        if task is not None and group not in self._in_cycle:
            task.cancel()
            self._start_task(group)

    @property
    def groups(self) -> list[PollGroup]:
        """The groups, in the order they were added."""
        return list(self._groups)

    # -- Updates ----------------------------------------------------------------------------------

    async def updates(self) -> AsyncGenerator[Update]:
        """Yield updates as values change, until polling stops.

        Several consumers can iterate concurrently. If one falls behind, its pending updates are
        coalesced into one per group, with the latest values. A consumer that starts late first
        receives all current values.

        Raises:
            RuntimeError: Polling has not been started.
        """
        if not self._running:
            raise RuntimeError(
                "this Polling is not running; open it with `async with` before you read its updates"
            )
        reader = _UpdateQueue(
            group.update(dict(group.values), group.failure) for group in self._groups if group.at
        )
        self._readers.append(reader)
        try:
            while True:
                update = await reader.take()
                if update is None:
                    return
                yield update
        finally:
            self._readers.remove(reader)

    # -- Running ----------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        if self._running:
            raise RuntimeError("this Polling is already running")
        if not is_asyncio_running():
            raise RuntimeError(
                "Polling requires asyncio; with Trio, call AsyncDevice.read in a loop instead"
            )
        self._running = True
        self._context = background_context()
        for group in self._groups:
            self._start_task(group)
        return self

    async def __aexit__(self, *exc: object) -> None:
        self._running = False
        tasks = [task for task in self._groups.values() if task is not None]
        for task in tasks:
            task.cancel()
        self._groups = dict.fromkeys(self._groups)
        try:
            await asyncio.gather(*tasks, return_exceptions=True)
        finally:  # an AnyIO cancel scope cancels this wait too
            for reader in self._readers:
                reader.close()

    async def run(self) -> None:
        """Poll until cancelled.

        Raises:
            RuntimeError: Polling has already been started, or the event loop is not asyncio.
        """
        async with self:
            await asyncio.get_running_loop().create_future()

    def _start_task(self, group: PollGroup) -> None:
        group._tried_at = None
        # With the caller's context, every poll would belong to the trace that added the group.
        self._groups[group] = asyncio.create_task(
            self._poll(group),
            name=f"poll {group.name} of {group.device.name}",
            context=self._context.copy(),
        )

    async def _poll(self, group: PollGroup) -> None:
        """Run a group's cycles until the task is cancelled or a one-shot group is complete."""
        polling_task.set(asyncio.current_task())
        is_one_shot = group.every is None
        schedule = self._create_schedule(group)
        due = schedule.next(schedule.start)
        while True:
            await self._clock.wait(due)
            tried_at = group._tried_at
            self._in_cycle.add(group)
            try:
                await self._run_cycle(group, due)
            finally:
                self._in_cycle.discard(group)
            if is_one_shot and not group._failed:
                return
            ready_at = self._clock.now() + MIN_RUN_GAP_NS
            if not is_one_shot:
                _record_missed_cycles(group, max(0, ready_at - due - 1) // schedule.period)
            if not group._failed:
                due = schedule.next(ready_at)
            elif group._tried_at != tried_at:
                due = self._retry_time(group, schedule, due, ready_at)
            else:
                # The cycle was skipped. Use a copy, so that an earlier turn doesn't use up a tick.
                retry_at = self._retry_time(group, replace(schedule), due, ready_at)
                due = min(retry_at, self._next_turn(group))

    def _create_schedule(self, group: PollGroup) -> Schedule:
        """Create a group's schedule, which starts in one of the next few time slots."""
        period = _NS_PER_S if group.every is None else max(1, round(group.every * _NS_PER_S))
        slot = min(_MAX_SLOT_NS, period // _SLOT_COUNT) or 1
        # Round up to a grid shared by all groups, so that those in one slot are due simultaneously.
        start = -(-self._clock.now() // slot) * slot
        if group.every is not None:
            start += (group._ordinal % _SLOT_COUNT) * slot
        return Schedule(start, period, 0, _no_jitter)

    def _retry_time(self, group: PollGroup, schedule: Schedule, due: int, ready_at: int) -> int:
        """Return when to poll a group whose cycle was due at `due` and failed by `ready_at`."""
        period = schedule.period
        if group.every is not None and 0 < self._max_backoff_ns < period:
            # Otherwise, one failure of a daily group would last until the next day.
            return ready_at + self._max_backoff_ns
        # The schedule rounds up to the next interval, which must not exceed `max_backoff`.
        latest_end = ready_at + self._max_backoff_ns - period
        backoff_end = min(self._backoff_end(group, period, due, ready_at), latest_end)
        return schedule.next(max(ready_at, backoff_end))

    def _backoff_end(self, group: PollGroup, period: int, due: int, ready_at: int) -> int:
        """Return the earliest time for a group's next poll after a failure, in nanoseconds."""
        elapsed = ready_at - due
        tolerated_failures = _FAILURES_BEFORE_BACKOFF if group.values else 0
        doublings = group._failed - 1 - tolerated_failures
        cap = min(self._max_backoff_ns, max(_MIN_BACKOFF_CAP_NS, _BACKOFF_CAP_FACTOR * elapsed))
        return due + int(exponential_backoff(period, max(doublings, 0), cap))

    def _deadline(self, group: PollGroup) -> float:
        """Return when a failing group must be read even if its unit is demoted."""
        if group._tried_at is None:
            return -math.inf
        return group._tried_at + self._max_backoff_ns if self._limits_demotion else math.inf

    def _next_turn(self, group: PollGroup) -> int:
        """Return when a group whose cycle was skipped may be read."""
        silence = group.device.link.find_demotion(group.device.unit.device_id)
        delay_s = 0.0 if silence is None else silence.remaining_s
        delay_s += rng.uniform(*_TURN_JITTER_S)
        return int(min(self._clock.now() + round(delay_s * _NS_PER_S), self._deadline(group)))

    async def _read_failing(self, group: PollGroup) -> dict[str, Any]:
        """Read a group whose previous cycle failed, unless it has to wait for its unit's turn."""
        silence = group.device.link.find_demotion(group.device.unit.device_id)
        if silence is None or self._clock.now() >= self._deadline(group):
            try:
                return await group._read()
            finally:
                group._tried_at = self._clock.now()
        with silence.take_turn() as turn:
            try:
                return await group._read()
            finally:
                # If the turn is still due, the read wasn't skipped but failed, as on a closed link.
                if turn.requests or not silence.remaining_s:
                    group._tried_at = self._clock.now()

    async def _run_cycle(self, group: PollGroup, due: int) -> None:
        """Read a group once, then publish its update and emit its events."""
        started_ns = self._clock.now()
        changed: dict[str, Any] = {}
        failure: Exception | None = None
        previously_missing = group.missing
        previous_values = group.values
        try:
            read = group._read() if group.failure is None else self._read_failing(group)
            changed = group.take(await read)
        except DemotedError as error:
            # Repeat the unit's error, since consumers would get an update for another type.
            cause: Any = error.__cause__
            failure = group.failure if _is_same_outcome(group.failure, cause) else cause
        except Exception as error:  # noqa: BLE001 - a codec may raise anything; keep polling
            failure = error
        group.at = time.time()
        previous_failure = group.failure
        group.failure = failure
        # A read-once group is only complete when all its values decode. A device that has just
        # started may not have valid values yet.
        unfinished = group.every is None and _has_undecoded(group.missing)
        if failure is not None or unfinished:
            group._failed += 1
            if previous_failure is None:
                group._tried_at = self._clock.now()
        else:
            group._failed = 0
        missing_changed = group.missing.keys() != previously_missing.keys()
        if missing_changed:
            _emit_missing_changes(group, previously_missing)
            group._lost = group.missing.keys() & {*group._lost, *previous_values}
        if group._lost and failure is None:
            _emit_rejected_values(group)
        update = group.update(changed, failure)
        if changed or missing_changed or not _is_same_outcome(previous_failure, failure):
            for reader in self._readers:
                reader.put(replace(update, changed=dict(changed)))
        if POLL_CYCLE.handlers:
            POLL_CYCLE.execute(
                {
                    # Timers with millisecond resolution, such as uvloop's, can fire slightly early.
                    "lag": max(0, started_ns - due),
                    "cycle_time": self._clock.now() - started_ns,
                    "changes": len(changed),
                },
                {
                    "device": group.device.name,
                    "group": group.name,
                    "outcome": _OK if failure is None else Error(_failure_reason(failure)),
                },
            )
        if self._on_cycle is not None:
            try:
                self._on_cycle(update)
            except Exception:  # noqa: BLE001 - the callback may raise anything; keep polling
                if not self._on_cycle_has_failed:
                    _log.exception("on_cycle failed for %r; later failures are not logged", group)
                self._on_cycle_has_failed = True


class _UpdateQueue:
    """The pending updates of one consumer, at most one per group."""

    def __init__(self, updates: Iterable[Update]) -> None:
        self._pending = {update.group: update for update in updates}
        self._closed = False
        self._wakeup = asyncio.Event()

    def put(self, update: Update) -> None:
        """Queue an update, or merge it into the group's pending update."""
        pending = self._pending.setdefault(update.group, update)
        if pending is not update:
            changed = {**pending.changed, **update.changed}
            # Drop earlier changes of values that have since gone missing.
            pending.changed = {
                name: value for name, value in changed.items() if name not in update.missing
            }
            pending.values = update.values
            pending.failure = update.failure
            pending.missing = update.missing
            pending.times = update.times
            pending.at = update.at
            pending.merged += 1
        self._wakeup.set()

    def close(self) -> None:
        """Signal that no more updates will arrive."""
        self._closed = True
        self._wakeup.set()

    async def take(self) -> Update | None:
        """Wait for and return the oldest update, or None once the queue is closed and empty."""
        while not self._pending:
            if self._closed:
                return None
            self._wakeup.clear()
            await self._wakeup.wait()
        return self._pending.pop(next(iter(self._pending)))


def _name_of(name: Name) -> str:
    return name.name if isinstance(name, Field) else name


def _resolve_names(device: AsyncDevice[Any], names: Name | Iterable[Name]) -> tuple[str, ...]:
    """Return the names of a group, validated unless the device has yet to discover them."""
    if names == "all":
        return tuple(name for name, mapping in device.schema.mappings.items() if mapping.readable)
    requested = [names] if isinstance(names, str | Field) else names
    resolved = tuple(map(_name_of, requested))
    if not device.finds_names:
        planner_of(device.schema).readable(resolved)
    return resolved


def _record_missed_cycles(group: PollGroup, count: int) -> None:
    if not count:
        return
    group.missed += count
    if POLL_MISSED.handlers:
        POLL_MISSED.execute({"misses": count}, {"device": group.device.name, "group": group.name})


def _has_undecoded(missing: Mapping[str, Exception]) -> bool:
    return any(isinstance(reason, UndecodedError) for reason in missing.values())


def _emit_missing_changes(
    group: PollGroup, previously_missing: Mapping[str, RefusedError | UndecodedError]
) -> None:
    """Emit events for the values that went missing or returned in this cycle.

    A value that is repeatedly impossible is only reported the first time, and so is its return.
    """
    device = group.device.name
    for name, reason in group.missing.items():
        if name not in previously_missing and not reason.again:
            group._reported_missing.add(name)
            if POLL_VALUE_MISSING.handlers:
                POLL_VALUE_MISSING.execute(
                    {}, {"device": device, "group": group.name, "mapping": name, "failure": reason}
                )
    for name in previously_missing:
        if name not in group.missing and name in group._reported_missing:
            group._reported_missing.remove(name)
            if POLL_VALUE_RETURNED.handlers:
                POLL_VALUE_RETURNED.execute(
                    {}, {"device": device, "group": group.name, "mapping": name}
                )


def _emit_rejected_values(group: PollGroup) -> None:
    """Report lost values that are no longer requested, and therefore cause no other failure."""
    for name, reason in group.missing.items():
        if name in group._lost and not isinstance(reason, UndecodedError):
            POLL_VALUE_REJECTED.execute(
                {}, {"device": group.device.name, "group": group.name, "mapping": name}
            )


def _failure_reason(failure: Exception) -> object:
    return failure.reason if isinstance(failure, DeviceError) else failure


def _is_same_outcome(before: Exception | None, failure: Exception | None) -> bool:
    """Return whether two cycles had the same outcome. Errors are compared by type only."""
    if before is None or failure is None:
        return before is failure
    return type(before) is type(failure)


def _no_jitter() -> float:
    return 0.0
