# SPDX-License-Identifier: Apache-2.0
"""Analyze the logs of a soak test for lost messages, missed readings and undelivered alarms.

Messages are matched by sender, receiver and sequence number. Missed readings are the gaps between
a device's successful polls, and each gap is attributed to an injected fault if one can explain it.
An alarm must reach every other running gateway within `ALARM_DEADLINE_S`.

This module does no I/O. Timestamps are in seconds on the monotonic clock.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

__all__ = [
    "Alarm",
    "Fault",
    "Gap",
    "MessageStats",
    "Reading",
    "ReadingStats",
    "Run",
    "alarms",
    "messages",
    "values",
]

# A message sent this shortly before a kill may still be in the sender's queue or in an inbox.
# The alarm check uses the same value as its tolerance.
IN_FLIGHT_S = 1.0
# Time allowed for recovery after a fault has ended.
RECOVERY_S = 6.0
# Time allowed for an alarm to reach the other gateways.
ALARM_DEADLINE_S = 5.0


@dataclass(frozen=True)
class Fault:
    """An injected fault.

    Attributes:
        kind: `"kill"`, `"outage"` or `"device"`.
        target: Name of the gateway or device, or `"collector"` for an outage.
        began: When the fault was injected.
        ended: When the fault was cleared or the killed gateway had rejoined.
        text: Description for the progress output.
    """

    kind: str
    target: str
    began: float
    ended: float
    text: str


@dataclass
class Run:
    """One run of a process, from start to exit. A restart creates a new run.

    Attributes:
        name: Name of the node.
        run: ID of the run, unique across all processes.
        began: When the process started.
        met: When the gateway had joined and the devices were assigned, or None if it never did.
        killed: When the process was killed, or None if it wasn't.
        crashed: Whether the process exited unexpectedly.
    """

    name: str
    run: str
    began: float
    met: float | None = None
    killed: float | None = None
    crashed: bool = False


@dataclass
class MessageStats:
    """Delivery statistics for messages sent with `ack=True`.

    Attributes:
        sent: Messages accepted for sending.
        received: Sent messages that were received.
        lost: Messages that were not received, excluding `lost_to_kill`.
        lost_to_kill: Messages that were not received because the sender or the receiver was killed
            within `IN_FLIGHT_S` of sending.
        duplicates: Repeated deliveries to the same run.
    """

    sent: int = 0
    received: int = 0
    lost: int = 0
    lost_to_kill: int = 0
    duplicates: int = 0


def messages(
    runs: Iterable[Run],
    sent: Iterable[tuple[float, str, str, int]],
    received: Iterable[tuple[str, str, str, int]],
) -> MessageStats:
    """Match sent messages against received messages.

    Args:
        runs: All runs of all nodes.
        sent: `(time accepted, sender's run, receiver's name, sequence number)` per message. Each
            sender numbers its messages separately for each receiver.
        received: `(receiver's run, receiver's name, sender's run, sequence number)` per message.
    """
    stats = MessageStats()
    by_run = {each.run: each for each in runs}
    kills: dict[str, list[float]] = defaultdict(list)
    for each in by_run.values():
        if each.killed is not None:
            kills[each.name].append(each.killed)
    counts = Counter((run, name, source, number) for run, name, source, number in received)
    stats.duplicates = sum(count - 1 for count in counts.values())
    arrived = {(source, name, number) for _, name, source, number in counts}
    for at, run, to, number in sent:
        stats.sent += 1
        if (run, to, number) in arrived:
            stats.received += 1
        elif any(at <= kill <= at + IN_FLIGHT_S for kill in (*kills[by_run[run].name], *kills[to])):
            stats.lost_to_kill += 1
        else:
            stats.lost += 1
    return stats


@dataclass(frozen=True)
class Reading:
    """One attempt to poll a device.

    Attributes:
        due: When the poll was scheduled.
        at: When the poll finished.
        device: Name of the device.
        run: ID of the gateway run that polled it.
        ok: Whether the poll returned values.
    """

    due: float
    at: float
    device: str
    run: str
    ok: bool


@dataclass(frozen=True)
class Gap:
    """Consecutive polling periods in which a device had no successful reading.

    Attributes:
        device: Name of the device.
        began: Scheduled time of the last successful reading before the gap.
        ended: Scheduled time of the first successful reading after the gap.
        missing: Number of periods without a successful reading.
        failed: How many of those had a failed poll. The rest were skipped.
    """

    device: str
    began: float
    ended: float
    missing: int
    failed: int


@dataclass
class ReadingStats:
    """Polling statistics for all devices.

    Attributes:
        due: Expected number of readings, one per device and period.
        read: Successful readings.
        late: Successful readings that finished more than half a period after their scheduled time.
        missed: Missed readings by cause, which is a fault kind or `"unexplained"`.
        unexplained: The gaps that no fault explains.
        failovers: Seconds from a kill to the next successful reading, per affected device.
        longest_overlap: Longest time for which two gateways polled the same device, in seconds.
    """

    due: int = 0
    read: int = 0
    late: int = 0
    missed: Counter[str] = field(default_factory=Counter)
    unexplained: list[Gap] = field(default_factory=list)
    failovers: list[float] = field(default_factory=list)
    longest_overlap: float = 0.0


def values(
    readings: Iterable[Reading],
    devices: Iterable[str],
    runs: Iterable[Run],
    faults: Sequence[Fault],
    period: float,
    began: float,
    ended: float,
) -> ReadingStats:
    """Compute polling statistics from the gaps between successful readings.

    Gaps are measured between scheduled times, so a late reading is not counted as missed. A poll
    that was skipped because the previous one was still in flight does count as missed.

    Args:
        readings: All polls, including failed ones.
        devices: Names of the devices. Each is expected to be read once per period.
        runs: All runs of all gateways.
        faults: The injected faults.
        period: Polling interval, in seconds.
        began: Start of the measurement, when all devices had been assigned.
        ended: End of the measurement, when shutdown started.
    """
    stats = ReadingStats()
    by_device: dict[str, list[Reading]] = {device: [] for device in devices}
    for reading in readings:
        if began <= reading.due <= ended:
            by_device[reading.device].append(reading)
    killed = {run.run: run.killed for run in runs if run.killed is not None}
    for device, attempts in sorted(by_device.items()):
        attempts.sort(key=lambda each: each.due)
        successful = [each for each in attempts if each.ok]
        stats.due += round((ended - began) / period)
        stats.read += len(successful)
        stats.late += sum(each.at - each.due > period / 2 for each in successful)
        stats.longest_overlap = max(stats.longest_overlap, _longest_overlap(attempts, period))
        stats.failovers += _failover_times(successful, killed)
        for gap, kind in _find_gaps(device, attempts, faults, period, began, ended):
            stats.missed[kind] += gap.missing
            if kind == "unexplained":
                stats.unexplained.append(gap)
    return stats


def _find_gaps(
    device: str,
    readings: Sequence[Reading],
    faults: Sequence[Fault],
    period: float,
    began: float,
    ended: float,
) -> Iterator[tuple[Gap, str]]:
    """Yield each gap in a device's readings, with its cause."""
    successful = [each for each in readings if each.ok]
    preceding: list[Reading | None] = [None, *successful]
    following: list[Reading | None] = [*successful, None]
    for before, after in zip(preceding, following, strict=True):
        start = began if before is None else before.due
        stop = ended if after is None else after.due
        missing = round((stop - start) / period) - 1
        if missing < 1:
            continue
        failed = sum(start < each.due < stop and not each.ok for each in readings)
        # A kill only explains the gap if the device moved to another gateway process.
        moved = before is None or after is None or before.run != after.run
        kind = _find_cause(device, start, stop, moved, faults)
        yield Gap(device, start, stop, missing, min(failed, missing)), kind


def _find_cause(
    device: str, before: float, after: float, moved: bool, faults: Sequence[Fault]
) -> str:
    """Return the kind of the first fault that explains a gap, or `"unexplained"`."""
    for fault in faults:
        # Polling backs off while a device fails, so allow extra time for it to resume.
        backoff = 2 * (fault.ended - fault.began) if fault.kind == "device" else 0.0
        affected = {"device": fault.target == device, "kill": moved}.get(fault.kind, False)
        if affected and before <= fault.ended + backoff + RECOVERY_S and after >= fault.began:
            return fault.kind
    return "unexplained"


def _failover_times(successful: Sequence[Reading], killed: Mapping[str, float]) -> Iterator[float]:
    """Yield the seconds from each kill until another gateway run read the device."""
    for before, after in pairwise(successful):
        if before.run != after.run and before.run in killed:
            yield max(0.0, after.at - killed[before.run])


def _longest_overlap(readings: Sequence[Reading], period: float) -> float:
    """Return the longest time for which two gateway runs polled the device concurrently."""
    longest = 0.0
    for run in {each.run for each in readings}:
        own = [each.due for each in readings if each.run == run]
        others = [each.due for each in readings if each.run != run]
        since: float | None = None
        for before, after in pairwise(own):
            continuous = after - before < 1.5 * period
            if continuous and bisect_right(others, after) > bisect_left(others, before):
                since = before if since is None else since
                longest = max(longest, after - since)
            else:
                since = None
    return longest


@dataclass(frozen=True)
class Alarm:
    """An alarm state change, as observed by one gateway.

    Attributes:
        at: When the gateway observed it.
        gateway: Name of the observing gateway.
        told_by: Name of the gateway that detected it.
        key: Device, mapping and side of the limit.
        raised: True if the alarm was raised, False if it was cleared.
    """

    at: float
    gateway: str
    told_by: str
    key: tuple[str, ...]
    raised: bool


def alarms(seen: Iterable[Alarm], runs: Sequence[Run], ended: float) -> tuple[int, int]:
    """Return the number of expected alarm deliveries, and how many of them happened in time.

    A delivery is expected if both gateways were running from `IN_FLIGHT_S` before the alarm until
    `ALARM_DEADLINE_S` after it. It also counts as delivered if the receiving gateway already had
    the alarm in that state.
    """
    by_gateway: dict[tuple[str, tuple[str, ...]], list[Alarm]] = defaultdict(list)
    originated = []
    for each in sorted(seen, key=lambda alarm: alarm.at):
        by_gateway[each.gateway, each.key].append(each)
        if each.gateway == each.told_by:
            originated.append(each)

    def was_running(name: str, at: float) -> bool:
        return any(
            run.name == name
            and run.met is not None
            and run.met + IN_FLIGHT_S < at
            and (run.killed is None or run.killed > at + ALARM_DEADLINE_S)
            for run in runs
        )

    due = delivered = 0
    names = {run.name for run in runs}
    for alarm in originated:
        if alarm.at > ended - ALARM_DEADLINE_S or not was_running(alarm.told_by, alarm.at):
            continue
        for name in names - {alarm.told_by}:
            if not was_running(name, alarm.at):
                continue
            due += 1
            known = by_gateway[name, alarm.key]
            state = [each.raised for each in known if each.at < alarm.at - IN_FLIGHT_S]
            updates = [
                each
                for each in known
                if alarm.at - IN_FLIGHT_S <= each.at <= alarm.at + ALARM_DEADLINE_S
                and each.raised is alarm.raised
            ]
            delivered += bool(updates) or (bool(state) and state[-1] is alarm.raised)
    return due, delivered
