# SPDX-License-Identifier: Apache-2.0
"""Reads written values back, maintains their leases, and writes the safe value when one expires.

`write_state` states the rules and makes the decisions. This module performs the periodic I/O.

Once a demoted unit has been silent for `_GRACE_PERIOD_S`, all of its leases share one request every
`_DEMOTED_INTERVAL_S`. If a write is due, that request is the write, without the usual read.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Mapping,
)
from contextlib import nullcontext, suppress
from dataclasses import replace
from typing import Any, Final

from heliograph import modboss
from heliograph.apps.gateway._config.gateway_config import GatewayConfig
from heliograph.apps.gateway._config.written_values import (
    plain_value,
    to_codec_value,
    to_codec_values,
)
from heliograph.apps.gateway._exception_codes import (
    BUSY,
    DEVICE_FAILURE,
    RefusedError,
)
from heliograph.apps.gateway._shared_link import IS_LEASE_CHECK
from heliograph.apps.gateway._writes import write_state
from heliograph.apps.gateway._writes.device_writer import (
    DeviceWriter,
    is_readable,
    read_values,
    timer_values,
)
from heliograph.apps.gateway._writes.write_reports import (
    RejectionReporter,
    report_abandonment,
    report_adjustment,
    report_overrule,
    report_revert,
    report_write,
)
from heliograph.apps.gateway._writes.write_state import Action, Phase, SetPoint
from heliograph.modboss import (
    DeviceError,
    GatewayTargetError,
    LinkClosedError,
    ReplyTimeoutError,
    UnreachableError,
)
from heliograph.modboss._links.demotion import extend_turn
from heliograph.modboss._links.restarts import Restart
from heliograph.modboss._links.scheduler import is_deferrable
from heliograph.store._clock_correction import uptime
lazy from heliograph.apps.gateway._writes.set_point_store import Key, SetPointStore
lazy from heliograph.modboss import AsyncDevice
lazy from heliograph.modboss._links.demotion import Silence

_STALL_THRESHOLD_S: Final = 5.0
"""A longer gap between ticks means that this process stalled, so another gateway may have taken
over a device and renewed its lease. Incoming writes are considered stale for equally long."""
_DRAIN_TIMEOUT_S: Final = 2.0
"""How long a shutdown waits for in-flight lease writes. It stays below `shutdown_timeout`."""
_RELOAD_TIMEOUT_S: Final = 5.0
"""How long a reload waits for a safe value. It outlasts the default timeout of a dead neighbor."""
_GRACE_PERIOD_S: Final = 60.0
"""How long a unit must have been silent before its demotion delays its leases."""
_DEMOTED_INTERVAL_S: Final = 26.0
"""Chosen to try a unit every 30 seconds, even after waiting for a tick and a neighbor's timeout."""


class _LeaseExpiredError(DeviceError):
    """A lease expired while a write of its value was queued."""


class LeaseKeeper:
    """Watches the written values of the devices that a gateway polls.

    Args:
        gateway: The gateway's name.
        config: Returns the gateway's current configuration.
        device: Returns a device by name, or None if this gateway is not currently polling it.
        store: The set points.
        reporter: Reports failed writes.
        device_locks: The lock that serializes the writes to each device, by its name.
    """

    def __init__(
        self,
        gateway: str,
        config: Callable[[], GatewayConfig],
        device: Callable[[str], AsyncDevice[Any] | None],
        store: SetPointStore,
        reporter: RejectionReporter,
        device_locks: Mapping[str, asyncio.Lock],
    ) -> None:
        self._gateway = gateway
        self._config = config
        self._device = device
        self._store = store
        self._reporter = reporter
        self._device_locks = device_locks
        self._tasks: dict[Key, asyncio.Task[None]] = {}
        self._checked_at: dict[Key, float] = {}
        self._verified_at_ns: dict[Key, int] = {}
        """When each device was last seen to hold its value, on the monotonic clock. For a
        write-only value, when it was last sent, or its restore was refused."""
        self._remapped_at: dict[str, float] = {}
        """When a reload last discarded one of a device's set points, on the monotonic clock."""
        self._unattended: set[str] = set()
        """The devices that no gateway will poll once this one, which is stopping, has exited."""
        self._multiple_writes: set[Key] = set()
        """The values whose safe value is next written with function 15 or 16, not 5 or 6."""
        self._leased_by_multiple_write: set[Key] = set()
        """The values for which the device has confirmed a client's function 15 or 16."""
        self._last_tick = math.inf
        self._resumed_at = -math.inf
        self._paused_at = -math.inf

    # -- Read-back --------------------------------------------------------------------------------

    def note_write(self, key: Key, *, read_back_soon: bool) -> None:
        """Schedule the next check of a value that a client has just written or renewed."""
        self._verified_at_ns[key] = time.monotonic_ns()
        if read_back_soon:
            self._checked_at.pop(key, None)
        else:
            self._checked_at[key] = time.monotonic()

    def note_multiple_write(self, keys: Iterable[Key]) -> None:
        """Remember that a device has confirmed a client's write with function 15 or 16."""
        self._leased_by_multiple_write.update(keys)

    def recently_remapped(self, name: str) -> bool:
        """Return whether a write that a reload discarded may still be settling in a device."""
        remapped_at = self._remapped_at.get(name, -math.inf)
        return time.monotonic() - remapped_at < write_state.SETTLING_TIME_S

    def settling_mappings(self, output: DeviceWriter) -> list[modboss.Mapping]:
        """Return the mappings of a device whose readings may not show the latest write yet."""
        return [
            output.schema.mappings[point.mapping]
            for point in self._store
            if point.device == output.config.name
            and point.in_flight
            and point.mapping in output.schema.mappings
        ]

    def settling_values(self, output: DeviceWriter, names: Iterable[str]) -> dict[str, Any]:
        """Return the values that are settling in the registers of the named mappings."""
        mappings = [output.schema.mappings[name] for name in names]
        addresses = {
            (mapping.object_type, address) for mapping in mappings for address in mapping.addresses
        }
        return {
            mapping.name: self._store[output.config.name, mapping.name].value
            for mapping in self.settling_mappings(output)
            if any((mapping.object_type, address) in addresses for address in mapping.addresses)
        }

    async def read_and_settle(
        self, name: str, device: AsyncDevice[Any], mappings: Iterable[str]
    ) -> dict[str, Any]:
        """Read values, and use the readings as the read-back of earlier writes."""
        values, read_at = await self._read(device, mappings)
        for mapping, current in values.items():
            point = self._store.get((name, mapping))
            if point is None:
                continue
            step = write_state.settle(point, current, read_at)
            if point.until and step.point.at != point.at:
                self._store.record_soon(step.point)
            else:
                self._store.update(step.point)
            report_adjustment(step, current)
        return values

    async def _read(
        self, device: AsyncDevice[Any], mappings: Iterable[str]
    ) -> tuple[dict[str, Any], float]:
        """Return values, and the wall-clock time at which reading them started."""
        started_at = time.monotonic()
        values = await read_values(device, mappings)
        elapsed_s = time.monotonic() - started_at
        return values, self._store.now() - elapsed_s

    # -- Leases -----------------------------------------------------------------------------------

    def tick(self) -> None:
        """Start any work that is due for the leases of polled devices. Call about once a second."""
        wall_time = self._store.now()
        now = time.monotonic()
        if self.recently_stalled():  # give the other gateways time to report their writes
            return
        owed: dict[Silence, list[SetPoint]] = {}
        for point in self._store:
            device = self._device(point.device)
            if not (point.until or point.settling) or device is None:
                continue
            silence = _find_long_silence(device)
            if silence is not None and self._is_urgent(point):
                owed.setdefault(silence, []).append(point)
                continue
            elapsed_s = now - self._last_check(point)
            if write_state.is_check_due(point, self._store.find_rule(point), wall_time, elapsed_s):
                self._start_check(point.key, now)
        for points in owed.values():
            if now - max(map(self._last_check, points)) >= _DEMOTED_INTERVAL_S:
                candidates = list(filter(self._is_write_due, points)) or points
                self._start_check(min(candidates, key=self._last_check).key, now)

    def _last_check(self, point: SetPoint) -> float:
        return self._checked_at.get(point.key, -math.inf)

    def _is_write_due(self, point: SetPoint) -> bool:
        if point.device in self._unattended and point.may_hold_leased_value:
            return True
        return write_state.is_write_due(point, self._store.find_rule(point), self._store.now())

    def _is_urgent(self, point: SetPoint) -> bool:
        """Return whether a value's checks can't wait for a demoted unit's regular turn."""
        return point.phase(self._store.now()) is Phase.LEASED or self._is_write_due(point)

    def _start_check(self, key: Key, now: float) -> None:
        if key not in self._tasks or self._tasks[key].done():
            self._checked_at[key] = now
            self._tasks[key] = asyncio.create_task(self._maintain(key))

    def recently_stalled(self) -> bool:
        """Return whether this process or its machine has just resumed from a stall or suspend."""
        uptime_s = uptime()
        if uptime_s - self._last_tick > _STALL_THRESHOLD_S:
            self._resumed_at = uptime_s
        if uptime_s - self._last_tick >= write_state.MIN_CLOCK_OFFSET_S:
            self._paused_at = uptime_s
        self._last_tick = uptime_s
        return uptime_s - self._resumed_at < _STALL_THRESHOLD_S

    def may_have_delayed_messages(self) -> bool:
        """Return whether a stall, even a short one, may make a message's age look like skew."""
        return self.recently_stalled() or uptime() - self._paused_at < _STALL_THRESHOLD_S

    async def _maintain(self, key: Key) -> None:
        IS_LEASE_CHECK.set(True)
        name, _ = key
        async with self._device_locks[name]:
            point = self._store.get(key)
            device = self._device(name)
            if point is None or device is None:  # changed since the tick
                return
            silence = _find_long_silence(device)
            is_urgent = self._is_urgent(point)
            reading = None
            # The lock holds up the device's other values too, so none of them may be owed a write.
            is_deferrable.set(
                not any(self._is_write_due(other) for other in self._store if other.device == name)
            )
            try:
                with nullcontext() if silence is None else silence.take_turn(force=is_urgent):
                    reading = await self._read_for_lease(device, key)
                    is_deferrable.set(False)
                    await self._check(device, key, *reading, reread=True)
            except Exception as error:  # noqa: BLE001 - a later tick retries
                if self._device(name) is not device:
                    return  # a handover, reload or shutdown closed the connection
                refused = self._reporter.to_device_failure(name, error)
                phase = point.phase(self._store.now())
                only_read_failed = reading is None and not self._is_write_due(point)
                if phase is not Phase.IDLE and not only_read_failed:
                    is_ending = phase is Phase.EXPIRED or name in self._unattended
                    value = point.safe if is_ending else point.value
                    self._reporter.report(*key, value, _lease_writer(point), refused)

    async def _check(
        self, device: AsyncDevice[Any], key: Key, current: Any, read_at: float, *, reread: bool
    ) -> None:
        """Do what the state machine decides about a reading, or about a second one if `reread`."""
        name, mapping = key
        rule = self._store.find_rule(self._store[key])
        point = write_state.apply_rule(self._store[key], rule)
        restart = self._detect_restart(device, key)
        readable = is_readable(device, mapping)
        step = write_state.check(
            point,
            rule,
            current,
            read_at,
            gateway=self._gateway,
            restart=restart,
            readable=readable,
            stopping=name in self._unattended,
        )
        # Some devices return 0 or 65535 in a single response. Taking that for the rounded value
        # would end the lease too, at the next check.
        if reread and point.until and (step.action is Action.GIVE_UP or step.adjustment):
            current = None
            with suppress(DeviceError):
                current, read_at = await self._read_for_lease(device, key)
            if current is not None or self._is_write_due(point):
                await self._check(device, key, current, read_at, reread=False)
            return
        self._store.update(step.point)
        if point.until and (step.point.at, step.point.until) != (point.at, point.until):
            await self._store.record(step.point)
        report_adjustment(step, current)
        if step.point.matches(current) or (step.action is Action.REFUSE and not readable):
            self._verified_at_ns[key] = time.monotonic_ns()

        # On a slow line, the lease may expire while the read or the write is queued.
        has_expired = step.point.phase(self._store.now()) is Phase.EXPIRED
        action = Action.REVERT if has_expired else step.action
        try:
            if action is Action.GIVE_UP:
                report_overrule(point, current)
            elif action is Action.ABANDON:
                report_abandonment(point, "the device confirmed the safe value, but didn't keep it")
            elif action is Action.REFUSE:
                text = f"can't restore {mapping}, because {step.refusal}; renew the lease"
                refused = RefusedError(BUSY, text)
                self._reporter.report(*key, point.value, _lease_writer(point), refused)
            elif action is Action.REPEAT:
                await self._rewrite(device, step.point)
            elif action is Action.RESTORE:
                await self._restore(device, step.point, current, resumed=point.suspended)
            elif action is Action.SUSPEND:
                await self._suspend(device, step.point, current)
        except _LeaseExpiredError:
            if self._store[key].phase(self._store.now()) is not Phase.EXPIRED:
                return  # another gateway has renewed it
            action = Action.REVERT
        if action is Action.REVERT:
            await self._revert(device, step.point, current)
        if action in {Action.RESTORE, Action.REVERT}:
            with suppress(DeviceError):  # a later check reads it back
                await self.read_and_settle(name, device, [mapping])

    def _detect_restart(self, device: AsyncDevice[Any], key: Key) -> Restart:
        return device.link.detect_restart(device.unit.device_id, self._verified_at_ns.get(key, 0))

    async def _read_for_lease(self, device: AsyncDevice[Any], key: Key) -> tuple[Any, float]:
        """Like `_read` for one value, but don't let a failed read prevent a write that is due."""
        name, mapping = key
        ignores_reads = device.link.unit_ignores_reads(device.unit.device_id)
        readable = is_readable(device, mapping)
        skips_read = ignores_reads or not readable or _find_long_silence(device)
        if skips_read and self._is_write_due(self._store[key]):
            return None, self._store.now()
        names = [mapping]
        if not readable and self._detect_restart(device, key) is Restart.UNDECIDED:
            # Another value has to show whether the unit has returned.
            polled = self._config().devices[name].polled_names()
            names += [other for other in polled if device.schema.mappings[other].gap_safe][:1]
        try:
            values, read_at = await self._read(device, names)
        except UnreachableError, LinkClosedError:
            raise
        except DeviceError:
            if not self._is_write_due(self._store[key]):
                raise
            extend_turn()  # the write may have become due during the read
            return None, self._store.now()
        return values[mapping], read_at

    async def _restore(
        self, device: AsyncDevice[Any], point: SetPoint, current: Any, *, resumed: bool
    ) -> None:
        """Write a value that the device has lost, or that a stopping gateway has replaced."""
        try:
            await self._rewrite(device, point)
        finally:
            await self._store.mark_sent(point.key)
        self._verified_at_ns[point.key] = time.monotonic_ns()
        reason = "the device may have restarted" if current is None else "the device lost the value"
        if resumed:
            reason = "the lease continues after a restart of the gateway"
        report_write(*point.key, current, point.value, point.writer, reason)

    async def _suspend(self, device: AsyncDevice[Any], point: SetPoint, current: Any) -> None:
        """Write the safe value, and leave the rest of the lease to the next start."""
        if write_state.needs_safe_write(
            point, self._store.find_rule(point), current, self._store.now()
        ):
            await self._write_for_lease(device, point, point.safe, 0.0)
            report_write(*point.key, current, point.safe, point.writer, "the gateway is stopping")
        await self._store.record(write_state.suspend(self._store[point.key], self._store.now()))

    async def _rewrite(self, device: AsyncDevice[Any], point: SetPoint) -> None:
        """Write a set point's value again, with the time that remains of its lease."""

        def check_expiry() -> None:
            if point.phase(self._store.now()) is Phase.EXPIRED:
                raise _LeaseExpiredError("lease_expired")

        timer_s = 0.0 if point.reverted else max(1.0, point.until - self._store.now())
        await self._write_for_lease(device, point, point.value, timer_s, check_expiry)

    async def _revert(self, device: AsyncDevice[Any], point: SetPoint, current: Any) -> None:
        """End a lease by writing the safe value to a device that holds `current`."""
        rule = self._store.find_rule(point)
        needs_write = write_state.needs_safe_write(point, rule, current, self._store.now())
        stored = point.safe
        if needs_write:
            schema = await self._write_for_lease(device, point, point.safe, 0.0)
            if device.finds_names:  # loading the file couldn't normalize a SunSpec point's value
                mapping = schema.mappings[point.mapping]
                stored = plain_value(mapping.decode(mapping.encode(point.safe)))
            self._verified_at_ns[point.key] = time.monotonic_ns()
        read_back = needs_write and is_readable(device, point.mapping)
        now = self._store.now()
        reverted = write_state.mark_reverted(point, rule, current, now, read_back=read_back)
        if stored != point.safe:
            reverted = replace(reverted, rounded=stored)
        await self._store.record(reverted)
        report_revert(point, current)

    async def _write_for_lease(
        self,
        device: AsyncDevice[Any],
        point: SetPoint,
        value: Any,
        timer_s: float,
        check_expiry: Callable[[], None] | None = None,
    ) -> type[modboss.Schema]:
        """Write a value and its timer, and return the schema that encoded them."""
        config = self._config().devices[point.device]
        output = await DeviceWriter.create(device, config, [point.mapping])
        rule = self._store.find_rule(point)
        if rule is not None and rule.timer is not None and rule.lease is not None:
            timer_s = _keep_timer_running(output.schema.mappings[rule.timer], timer_s, rule.lease)
        values = {point.mapping: value, **timer_values(rule, timer_s)}
        # Fail early if a reload has removed the mapping.
        modboss.encode(output.schema, to_codec_values(output.schema, values))
        output.settling = self.settling_values(output, values)
        output.check_expiry = check_expiry
        try:
            if value == point.safe:
                await self._write_safe(output, point.key, values)
            else:
                await output.write(values)
        finally:
            if point.mapping in output.reached and not is_readable(device, point.mapping):
                # A command may have been executed even without a response, so don't send it again.
                self._verified_at_ns[point.key] = time.monotonic_ns()
        self._reporter.note_success(*point.key, _lease_writer(point))
        return output.schema

    async def _write_safe(self, output: DeviceWriter, key: Key, values: dict[str, Any]) -> None:
        """Write a safe value, alternating the function code if a responsive device ignores it."""
        single_writes = key not in self._multiple_writes
        is_responsive = self._detect_restart(output.device, key) is not Restart.UNDECIDED
        try:
            await output.write_safe(values, single_writes=single_writes)
        except DeviceError as error:
            if not single_writes:
                self._multiple_writes.discard(key)
            elif is_responsive and isinstance(error, ReplyTimeoutError | GatewayTargetError):
                self._multiple_writes.add(key)
            raise

    async def suspend_leases(self, names: Collection[str]) -> None:
        """Write the safe values of devices that no gateway will poll after this one has stopped."""
        self._unattended.update(names)
        # There is no time to find out by a timeout that a device ignores function 5 or 6.
        self._multiple_writes |= self._leased_by_multiple_write
        keys = [
            point.key
            for point in self._store
            if point.device in names and point.may_hold_leased_value
        ]
        # A unit that has stopped responding goes last, because its timeout blocks a shared line.
        silent = {key for key in keys if self._is_silent(key)}
        await asyncio.gather(*(self._maintain(key) for key in keys if key not in silent))
        await asyncio.gather(*map(self._maintain, silent))

    def _is_silent(self, key: Key) -> bool:
        device = self._device(key[0])
        return device is None or self._detect_restart(device, key) is Restart.UNDECIDED

    async def end_orphaned_leases(self, new_config: GatewayConfig) -> None:
        """Before a reload, end the leases whose unit or registers `new_config` changes or removes.

        The gateway would be unable to revert these leases afterward.
        """
        before = self._config()
        orphaned = [
            point.key
            for point in self._store
            if (point.until or point.settling)
            and point.device in before.devices
            and _fingerprint(before, point) != _fingerprint(new_config, point)
        ]
        await asyncio.gather(*map(self._end_lease, orphaned))

    async def _end_lease(self, key: Key) -> None:
        name, _ = key
        async with self._device_locks[name]:
            point = self._store.get(key)
            device = self._device(name)
            if point is None:
                return
            cause = "a reload removed or redefined the value"
            try:
                # Only the gateway that polls the device reverts the value. The others just discard
                # the lease, because they can no longer act on it.
                if point.may_hold_leased_value and device is None:
                    report_abandonment(point, f"{cause}, and this gateway doesn't poll the device")
                elif point.may_hold_leased_value and device is not None:
                    async with asyncio.timeout(_RELOAD_TIMEOUT_S):
                        await self._revert_early(device, point)
                self._remapped_at[name] = time.monotonic()
                await self._store.remove(key)
            except Exception as error:  # noqa: BLE001 - the reload must continue
                refused = (
                    RefusedError(DEVICE_FAILURE, f"no response within {_RELOAD_TIMEOUT_S:g} s")
                    if type(error) is TimeoutError
                    else self._reporter.to_device_failure(name, error)
                )
                self._reporter.report(*key, point.safe, _lease_writer(point), refused)
                report_abandonment(point, f"{cause}, and writing the safe value failed")
                # The safe value stays due, but the leased one must not go to the new registers.
                self._verified_at_ns.pop(key, None)  # their value is not another client's change
                await self._store.record(write_state.expire(self._store[key], self._store.now()))

    async def _revert_early(self, device: AsyncDevice[Any], point: SetPoint) -> None:
        """End a lease before it expires, even if reading its value fails."""
        current = None
        with suppress(DeviceError):
            values = await read_values(device, [point.mapping])
            current = values[point.mapping]
        point = write_state.apply_rule(point, self._store.find_rule(point))
        await self._revert(device, point, current)

    async def close(self) -> None:
        """Wait briefly for in-flight lease tasks, and cancel the rest.

        Work that an unresponsive device holds up is retried after the next start.
        """
        if self._tasks:
            _, late = await asyncio.wait(self._tasks.values(), timeout=_DRAIN_TIMEOUT_S)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)


def _find_long_silence(device: AsyncDevice[Any]) -> Silence | None:
    """Return a demoted unit's silence, once a request after the grace period has failed."""
    silence = device.link.find_demotion(device.unit.device_id)
    if silence is None or silence.tried_at - silence.since < _GRACE_PERIOD_S:
        return None
    return silence


def _keep_timer_running(timer: modboss.Mapping, seconds: float, lease_s: float) -> float:
    """Lengthen a duration that a coarse timer would round to 0, which would stop the timer."""
    while 0 < seconds < lease_s and not any(timer.encode(round(seconds))):
        seconds = min(2 * seconds, lease_s)
    return seconds


def _lease_writer(point: SetPoint) -> str:
    """Return the writer under which a lease's failed writes are reported."""
    return f"lease of {point.writer}"


def _fingerprint(config: GatewayConfig, point: SetPoint) -> object:
    """Describe how `config` maps a set point to registers, for comparison across a reload.

    Returns:
        None if the device is not configured, and otherwise its unit ID and the following. If its
        schema has no writable mapping of that name, as with SunSpec devices, which describe their
        own layout, the name. Otherwise the object type, addresses and encoded value, or the codec's
        name if the value can't be encoded.
    """
    device = config.devices.get(point.device)
    if device is None:
        return None
    mapping = device.schema.mappings.get(point.mapping)
    if mapping is None or not mapping.writable:
        return device.unit, point.mapping
    try:
        registers = mapping.encode(to_codec_value(mapping, point.value))
        return device.unit, mapping.object_type, mapping.addresses, tuple(registers)
    except Exception:  # noqa: BLE001 - a user's codec can raise anything
        return device.unit, mapping.codec_name
