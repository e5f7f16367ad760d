# SPDX-License-Identifier: Apache-2.0
"""Holds a gateway's set points, saves them, and shares them with the other gateways.

A lease is saved and shared before its value is written, so that the safe value is restored even if
this gateway is killed or the device fails over to another one.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import (
    Callable,
    Collection,
    Iterator,
    Mapping,
)
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from heliograph._util.files.reading_and_writing import parse_json, read_bytes, write_bytes
from heliograph.apps.gateway._config.alarm_limits import to_finite_float
from heliograph.apps.gateway._config.gateway_config import GatewayConfig, WriteRule
from heliograph.apps.gateway._exception_codes import (
    DEVICE_FAILURE,
    RefusedError,
)
from heliograph.apps.gateway._writes import write_state
from heliograph.apps.gateway._writes.write_reports import report_abandonment
from heliograph.apps.gateway._writes.write_state import Plan, SetPoint, predates_undated
from heliograph.store._clock_correction import BOOT_ID, is_known_to_be_synchronized, uptime

type Key = tuple[str, str]
"""A device name and a mapping name."""

_SLOW_WRITE_S: Final = 1.0
"""After a write that took longer, the end of its settling time is saved again."""
_MIN_SAVED_LEASE_RATIO: Final = 0.75
"""A renewal isn't saved or shared while the stored lease covers this much of its duration."""

_log: Final = logging.getLogger("heliograph.gateway")


class _Received(NamedTuple):
    """A set point from another gateway."""

    sender: str
    sent: SetPoint
    """The record on the sender's clock."""
    stored: SetPoint
    """The record on the local clock."""


class SetPointStore:
    """The latest set point of each written value.

    Args:
        config: Returns the gateway's current configuration.
        path: The state file, which persists leases and daily write counts across restarts.
        send: Sends a set point to the other gateways.
    """

    def __init__(
        self, config: Callable[[], GatewayConfig], path: Path, send: Callable[[SetPoint], object]
    ) -> None:
        self._config = config
        self._path = path
        self._send = send
        self._points: dict[Key, SetPoint] = {}
        self._committed: dict[Key, SetPoint] = {}
        """The writes that were saved and shared, unless anything but a renewal has followed."""
        self._displaced: dict[Key, SetPoint] = {}
        """The leases that another gateway's write has just replaced, in case it is rolled back."""
        self._received: dict[Key, _Received] = {}
        self._save_lock = asyncio.Lock()
        self._save_task: asyncio.Task[None] | None = None
        self._dirty = False
        self._save_failed = False
        self.boot_time: float = time.time() - uptime()
        """The system's boot time on the wall clock. When `now` detects a clock step, this changes
        by as much as the stored set points do, so a caller can shift its copies of them."""
        self._clock_skews_s: dict[str, float] = {}
        """How far the local clock was ahead of each other gateway's, when last measured."""
        self._abandoned: list[tuple[SetPoint | None, str]] = []
        """The stored leases that this gateway can't end, each with the reason."""
        self._load()

    def __iter__(self) -> Iterator[SetPoint]:
        return iter(list(self._points.values()))

    def __getitem__(self, key: Key) -> SetPoint:
        return self._points[key]

    def get(self, key: Key) -> SetPoint | None:
        """Return a value's set point, or None if it has never been written."""
        return self._points.get(key)

    def find_rule(self, point: SetPoint) -> WriteRule | None:
        """Return a set point's write rule, or None if the configuration no longer has one."""
        config = self._config().devices.get(point.device)
        return None if config is None else config.writes.get(point.mapping)

    def now(self) -> float:
        """Return the wall-clock time. After a clock step, shift leases to keep their duration."""
        now = time.time()
        offset_s = now - uptime() - self.boot_time
        if abs(offset_s) >= write_state.MIN_CLOCK_OFFSET_S:
            self.boot_time += offset_s
            self._points = {key: point.shift_clock(offset_s) for key, point in self._points.items()}
            self._clock_skews_s.clear()
            self._committed.clear()
            self._displaced.clear()
            self._dirty = bool(self._points)
        return now

    # -- Updates ----------------------------------------------------------------------------------

    async def commit(self, plans: Collection[Plan], boot_time: float) -> None:
        """Store the set points of a client's write, and send them to the other gateways.

        Args:
            plans: The planned set points.
            boot_time: The store's `boot_time` when they were planned.

        Raises:
            RefusedError: Saving failed, and a lease depends on the state file to be reverted. The
                update is rolled back.
        """
        points = self._follow_clock({plan.point.key: plan.point for plan in plans}, boot_time)
        boot_time = self.boot_time
        before = {key: self._points[key] for key in points if key in self._points}
        self._points |= points
        if all(map(self._is_saved_renewal, plans)):
            return  # clients may renew every second, which would wear out an SD card
        for key in points:
            self._committed.pop(key, None)
        try:
            await self._save()
        except OSError as error:
            # A write that neither starts nor ends a lease can proceed unsaved, because a restart
            # would only lose its contribution to the daily write count.
            leases = [point for point in (*points.values(), *before.values()) if point.until]
            if not all(map(self._expires_on_device, leases)):
                for key in points:
                    del self._points[key]
                restored = self._follow_clock(before, boot_time)
                self._points |= restored
                text = f"can't save the lease to {self._path}: {error.strerror}"
                raise RefusedError(DEVICE_FAILURE, text) from None
            self._dirty = True  # the next tick retries the save
        else:
            self._committed |= self._follow_clock(points, boot_time)
        for point in self._follow_clock(points, boot_time).values():
            self._send(point)

    def _follow_clock(self, points: dict[Key, SetPoint], boot_time: float) -> dict[Key, SetPoint]:
        """Shift copies of set points by the clock steps since the store had this `boot_time`."""
        self.now()
        return {key: point.shift_clock(self.boot_time - boot_time) for key, point in points.items()}

    def _is_saved_renewal(self, plan: Plan) -> bool:
        """Return whether this value and most of its lease have been saved and shared already."""
        point = plan.point
        committed = self._committed.get(point.key)
        if plan.changes or (point.in_flight and not self._expires_on_device(point)):
            return False
        if committed is None or committed.value != point.value or committed.until > point.until:
            return False
        if not point.until:
            return True
        return committed.until - point.at >= _MIN_SAVED_LEASE_RATIO * (point.until - point.at)

    async def record(self, point: SetPoint) -> None:
        """Store and share a set point. A full disk must not keep the gateway from its leases."""
        self._points[point.key] = point
        self._committed.pop(point.key, None)
        self._send(point)
        await self.save_or_warn()

    def _expires_on_device(self, point: SetPoint) -> bool:
        """Return whether the device's watchdog or timer reverts the value without a gateway."""
        rule = self.find_rule(point)
        return rule is not None and (rule.repeats or rule.timer is not None)

    async def mark_sent(self, key: Key) -> None:
        """Restart a value's settling time, because a change has just been sent."""
        now = self.now()
        point = self._points[key]
        sent = self._points[key] = write_state.mark_sent(point, now)
        if sent.settles_at - point.settles_at > _SLOW_WRITE_S:
            await self.record(sent)

    def update(self, point: SetPoint) -> None:
        """Replace a set point in memory only, for changes that a later reading can recover."""
        self._points[point.key] = point

    def record_soon(self, point: SetPoint) -> None:
        """Like `record`, but leave saving to the next call of `save_in_background`."""
        self._points[point.key] = point
        self._committed.pop(point.key, None)
        self._send(point)
        self._dirty = True

    async def remove(self, key: Key) -> None:
        """Discard a set point."""
        del self._points[key]
        self._committed.pop(key, None)
        await self.save_or_warn()

    def receive(self, message: Mapping[str, Any], *, delayed: bool = False) -> None:
        """Merge a set point from another gateway, if it is newer and has a local write rule.

        Args:
            message: The set point, with its sender's name and the time at which it was sent.
            delayed: Whether the message may have been queued during an outage or a stall.

        Raises:
            ValueError: The message is not a valid set point, or the local rule forbids its safe
                value.
        """
        # Correct for clock skew between the two gateways.
        now = self.now()
        sender = str(message.get("from"))
        sent_at = to_finite_float(message.get("now")) or now
        skew_s = now - sent_at
        if delayed:
            # If its age were taken for skew, an outdated value would replace all later ones.
            measured_s = self._clock_skews_s.get(sender, 0.0)
            was_sender_clock_set = measured_s > skew_s + write_state.MIN_CLOCK_OFFSET_S
            skew_s = min(skew_s, 0.0 if was_sender_clock_set else measured_s)
        else:
            self._clock_skews_s[sender] = skew_s
        sent = SetPoint.from_message(message)
        point = sent.shift_clock(skew_s)
        rule = self.find_rule(point)
        local = self._points.get(point.key)
        if rule is None or (local is not None and predates_undated(sent, local, sent_at)):
            return
        is_newer = local is None or point.supersedes(local) or predates_undated(local, point, now)
        # Network delay looks like skew, so one sender's records are also compared on its own clock.
        last = self._received.get(point.key)
        if last is not None and last.sender == sender and last.stored is local:
            is_newer = is_newer or sent.supersedes(last.sent)
        if not is_newer:
            return
        point = write_state.apply_rule(point, rule)
        has_foreign_safe_value = point.until and rule.safe is None  # a local one is validated
        if has_foreign_safe_value and (reason := rule.forbids(point.safe)) is not None:
            raise ValueError(f"invalid safe value for {point.mapping} of {point.device}: {reason}")
        displaced = self._displaced.pop(point.key, None)
        if not point.rolled_back_by:
            if local is not None and local.owes_safe_value and local.gateway != point.gateway:
                self._displaced[point.key] = local
        elif displaced is not None and displaced.supersedes(point):
            self.record_soon(displaced)  # a partition has healed during the rejected write
            return
        self._points[point.key] = point
        self._received[point.key] = _Received(sender, sent, point)
        self._committed.pop(point.key, None)
        self._dirty = True

    # -- The state file ---------------------------------------------------------------------------

    def save_in_background(self) -> None:
        """Start saving any unsaved changes, unless a save is still running."""
        if self._dirty and (self._save_task is None or self._save_task.done()):
            self._dirty = False
            self._save_task = asyncio.create_task(self.save_or_warn())

    async def close(self) -> None:
        """Save and share the latest renewals, and save any other changes."""
        for key, committed in list(self._committed.items()):
            if self._points[key].until > committed.until:
                self.record_soon(self._points[key])
        if self._save_task is not None:
            await self._save_task
        if self._dirty:
            await self.save_or_warn()

    async def _save(self) -> None:
        async with self._save_lock:
            records = [point.to_message() for point in self]
            units = {name: device.unit for name, device in self._config().devices.items()}
            document = {"version": 1, "boot": BOOT_ID.hex(), "units": units, "set_points": records}
            content = json.dumps(document, indent=1).encode()
            await asyncio.to_thread(write_bytes, self._path, content)

    async def save_or_warn(self) -> None:
        """Save all set points now, and log a failure instead of raising it."""
        try:
            await self._save()
            self._save_failed = False
        except OSError as error:
            if not self._save_failed:
                _log.warning("can't save leases; keeping them in memory and retrying: %s", error)
            self._save_failed = True
            self._dirty = True

    def report_abandoned_leases(self) -> None:
        """Emit the events for the leases that loading gave up, when no handler was attached yet."""
        for point, reason in self._abandoned:
            report_abandonment(point, reason)
        self._abandoned.clear()

    def _load(self) -> None:
        try:
            document: Any = parse_json(read_bytes(self._path))
            records = list(document["set_points"])
            units = dict(document.get("units", {}))
        except FileNotFoundError:
            return
        except (OSError, ValueError, TypeError, KeyError) as error:
            text = "can't load leases from %s; starting without them: %s"
            _log.warning(text, self._path, error)
            self._abandoned.append((None, f"{self._path} is unreadable"))
            return
        points = []
        for record in records:
            try:
                points.append(SetPoint.from_message(record))
            except (ValueError, TypeError) as error:
                _log.warning(
                    "can't load a lease from %s; starting without it: %s", self._path, error
                )
                self._abandoned.append((None, f"{self._path} has an invalid record"))
        # A timestamp in the future means that the clock was set back while the gateway was down.
        offset_s = min(0.0, time.time() - max((point.at for point in points), default=0.0))
        doubt = _find_clock_doubt(document.get("boot"), offset_s)
        self._dirty = bool(points)  # the next start needs this boot's ID, and the expiries below
        config = self._config()
        for point in points:
            device = config.devices.get(point.device)
            if device is not None and units.get(point.device, device.unit) != device.unit:
                self._leave_former_unit(point)
                continue
            shifted = (write_state.forget_age(point) if doubt else point).shift_clock(offset_s)
            if config.cluster is None:  # the name follows the host's, which a container may change
                shifted = replace(shifted, gateway=config.name)
            self._points[point.key] = write_state.apply_rule(shifted, self.find_rule(point))
            if point.owes_safe_value and doubt:
                text = "the lease on %s of %s counts as expired, because its age is unknown: %s"
                _log.warning(text, point.mapping, point.device, doubt)
            if point.may_hold_leased_value and device is None:
                _log.warning(
                    "can't end the lease on %s of %s, because that device is no longer configured; "
                    "it may still hold %s instead of the safe value %s",
                    point.mapping,
                    point.device,
                    point.value,
                    point.safe,
                )
                self._abandoned.append((point, "the device is no longer configured"))

    def _leave_former_unit(self, point: SetPoint) -> None:
        """Discard a record of another unit ID. As in a reload, an owed safe value stays due."""
        if point.may_hold_leased_value:
            self._abandoned.append((point, "the device's unit ID has changed"))
            expired = write_state.forget_age(point)
            self._points[point.key] = write_state.apply_rule(expired, self.find_rule(point))


def _find_clock_doubt(boot: object, offset_s: float) -> str | None:
    """Return why the clock can't tell the age of a state file's records, or None if it can."""
    if offset_s <= -write_state.MIN_CLOCK_OFFSET_S:
        return "the clock is earlier than the stored record"
    # Earlier releases stored no boot ID, and an upgrade must not end their leases.
    if boot not in (None, BOOT_ID.hex()) and not is_known_to_be_synchronized():
        return "the system may have rebooted, and its clock is not known to be synchronized"
    return None
