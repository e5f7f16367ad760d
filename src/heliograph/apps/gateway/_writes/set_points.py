# SPDX-License-Identifier: Apache-2.0
"""Validates and executes the writes of Modbus clients, MQTT and `heliograph gateway write`.

`write_queue` decides whether a write is still wanted, and `write_state` how to handle it. Once a
value has been written, `leases` reads it back and maintains its lease, and `set_point_store` saves
and shares its state.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import (
    AsyncIterator,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, Final

from heliograph import EMPTY, modboss
from heliograph.apps.gateway._config.gateway_config import DeviceConfig, GatewayConfig
from heliograph.apps.gateway._config.written_values import (
    to_codec_values,
    validate_written_value,
)
from heliograph.apps.gateway._exception_codes import (
    BUSY,
    GATEWAY_PATH_UNAVAILABLE,
    ILLEGAL_FUNCTION,
    ILLEGAL_VALUE,
    RefusedError,
    RegisterSettlingError,
    WriteDroppedError,
    to_client_exception,
)
from heliograph.apps.gateway._shared_link import shared_device_of
from heliograph.apps.gateway._writes import write_state
from heliograph.apps.gateway._writes.block_writes import BlockWrite, other_bits, owned_bits
from heliograph.apps.gateway._writes.device_writer import (
    DeviceWriter,
    is_readable,
    timer_values,
)
from heliograph.apps.gateway._writes.leases import LeaseKeeper
from heliograph.apps.gateway._writes.set_point_store import SetPointStore
from heliograph.apps.gateway._writes.write_queue import MqttQueue, MqttWrite, Origin, find_staleness
from heliograph.apps.gateway._writes.write_reports import RejectionReporter, report_write
from heliograph.apps.gateway._writes.write_state import Plan, SetPoint, Write
from heliograph.modboss import DeviceError, ModbossError
from heliograph.modboss._schemas.value_parsing import parse_value
lazy from heliograph.modboss import AsyncDevice

TICK_INTERVAL_S = 1.0
"""How often the leases are scanned for work that is due."""
_BIT_RETRY_INTERVAL_S: Final = 0.5
"""How often an MQTT write is retried while other bits of its register are settling."""


class SetPoints:
    """Writes to the devices that a gateway polls, and manages the resulting leases.

    Args:
        gateway: The gateway's name.
        config: Returns the gateway's current configuration.
        device: Returns a device by name, or None if this gateway is not currently polling it.
        path: The state file, which persists leases and daily write counts across restarts.
        send: Sends a set point to the other gateways.
    """

    def __init__(
        self,
        gateway: str,
        config: Callable[[], GatewayConfig],
        device: Callable[[str], AsyncDevice[Any] | None],
        path: Path,
        send: Callable[[SetPoint], object],
    ) -> None:
        self._gateway = gateway
        self._config = config
        self._device = device
        self._device_locks: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._mqtt_queues: dict[str, MqttQueue] = defaultdict(MqttQueue)
        self._reloading_devices: set[str] = set()
        """The devices that a reload removes or changes, while it is ending their leases."""
        self._is_stopping = False
        self._store = SetPointStore(config, path, send)
        self._reporter = RejectionReporter()
        self._leases = LeaseKeeper(
            gateway, config, device, self._store, self._reporter, self._device_locks
        )

    def __iter__(self) -> Iterator[SetPoint]:
        return iter(self._store)

    async def run(self) -> None:
        """Maintain the leases until canceled.

        The loop must not await anything else, because a gap between ticks is taken for a stall.
        """
        self._store.report_abandoned_leases()
        while True:
            self.tick()
            await asyncio.sleep(TICK_INTERVAL_S)

    def tick(self) -> None:
        """Start any work that is due for the leases of polled devices. Call about once a second."""
        self._store.save_in_background()
        self._leases.tick()

    def receive(self, message: Mapping[str, Any], *, delayed: bool = False) -> None:
        """Merge a set point from another gateway, raising ValueError if it is invalid."""
        self._store.receive(message, delayed=delayed or self._leases.may_have_delayed_messages())

    async def end_orphaned_leases(self, new_config: GatewayConfig) -> None:
        """Before a reload, end the leases whose registers `new_config` removes or redefines."""
        self._reloading_devices = {
            name
            for name, device in self._config().devices.items()
            if name not in new_config.devices or not device.same(new_config.devices[name])
        }
        try:
            await self._leases.end_orphaned_leases(new_config)
        finally:
            self._reloading_devices = set()

    def reject_writes(self) -> None:
        """Reject all further writes, because the gateway is stopping and can't end their leases."""
        self._is_stopping = True

    async def suspend_leases(self, names: Collection[str]) -> None:
        """Write the safe values of devices that no gateway will poll after this one has stopped."""
        await self._leases.suspend_leases(names)

    def report_rejection(
        self, device: str, mapping: str, value: Any, writer: str, error: RefusedError
    ) -> None:
        """Emit `gateway.write.refused`, subject to deduplication and rate limiting."""
        self._reporter.report(device, mapping, value, writer, error)

    async def close(self) -> None:
        """Wait briefly for the writes of leases, and for the state file."""
        await self._leases.close()
        await self._store.close()

    # -- Writing ----------------------------------------------------------------------------------

    async def write(
        self,
        name: str,
        values: Mapping[str, Any],
        writer: str,
        reason: str = "",
        texts: Mapping[str, str] = EMPTY,
    ) -> dict[str, Any]:
        """Validate values and write them to a device. If any is invalid, none is written.

        Args:
            name: The device's name.
            values: The values to write, by mapping name.
            writer: The client's address or the user's name, which is recorded in events.
            reason: The reason for the write, which is recorded in events.
            texts: The values as the user typed them, by mapping name. They take precedence over
                `values`, because only the mapping determines whether `on` is True or a state name.

        Returns:
            The values that the device held before the write.

        Raises:
            RefusedError: The write violates a rule, may be stale, or failed on the device.
        """
        async with self._handle_request(name, values, writer):
            output = await self._create_writer(name, values)
            return await self._write_values(
                output, _validate(output, values, texts), writer, reason
            )

    async def submit(self, name: str, mapping: str, text: str, writer: str) -> None:
        """Write a value from MQTT, unless it is dropped for a newer one. See `write`."""
        with self._report_failure(name, {mapping: text}, writer):
            device, config = self._find_writable(name, [mapping])
            # An invalid value must not replace a valid one.
            value = _parse_and_validate(device, config, mapping, text)
        origin = Origin(writer, time.monotonic())
        write = MqttWrite(origin, mapping, value, is_command=not is_readable(device, mapping))
        with self._mqtt_queues[name].enqueue(write) as previous:
            while True:
                try:
                    return await self._attempt(name, write, text, previous)
                except RegisterSettlingError:
                    if previous is None or previous.done.is_set():
                        await asyncio.sleep(_BIT_RETRY_INTERVAL_S)
                    else:
                        await previous.done.wait()

    async def _attempt(
        self, name: str, write: MqttWrite, text: str, previous: MqttWrite | None
    ) -> None:
        texts = {write.mapping: text}
        async with self._handle_request(name, texts, write.origin.client):
            if previous is not None and not previous.done.is_set():
                raise RegisterSettlingError(BUSY, "an earlier value is still being retried")
            started_at = time.monotonic()

            def guard() -> None:
                self._mqtt_queues[name].check(write, started_at, self._last_failure_time(name))

            output = await self._create_writer(name, texts, guard)
            await self._write_values(output, _validate(output, texts, texts), write.origin.client)

    async def _write_values(
        self, output: DeviceWriter, values: dict[str, Any], writer: str, reason: str = ""
    ) -> dict[str, Any]:
        mappings = [output.schema.mappings[mapping] for mapping in values]
        shared = [mapping for mapping in mappings if mapping.shares]
        await self._require_settled(output, other_bits(shared))
        return await self._execute(output, values, writer, reason)

    async def forward(
        self, name: str, block: BlockWrite, permitted: Sequence[str], origin: Origin
    ) -> None:
        """Validate a Modbus client's write request, and forward it to a device.

        Args:
            name: The device's name.
            block: The request.
            permitted: The names of the mappings that the client may write.
            origin: The client, whose address is recorded in events.

        Raises:
            RefusedError: The write violates a rule, may be stale, or failed on the device.
        """
        # A rejection is reported by address until the request has been decoded.
        values: dict[str, Any] = {f"{block.object_type} {block.address}": list(block.values)}
        async with self._handle_request(name, values, origin.client):
            started_at = time.monotonic()

            def guard() -> None:
                if reason := find_staleness(origin, started_at, self._last_failure_time(name)):
                    raise WriteDroppedError("stale", reason)

            output = await self._create_writer(name, permitted, guard)
            mappings = block.select_mappings(output.schema.mappings[key] for key in permitted)
            if preserved := block.preserved_bits(mappings):
                await self._require_settled(output, preserved)
                if mappings and not any(mapping.readable for mapping in mappings):
                    held = [0] * len(block.values)  # a command register holds no other bits
                else:
                    held = await output.read_block(block)
                block = block.resolve(mappings, held)
            decoded = {mapping.name: block.decode(mapping) for mapping in mappings}
            values.clear()
            values.update(decoded)
            if values:
                await self._execute(output, _validate(output, values), origin.client, block=block)

    def _last_failure_time(self, name: str) -> float:
        """Return when a device was last unavailable, on the monotonic clock."""
        device = self._device(name)
        if device is None or self._leases.recently_stalled():
            return time.monotonic()
        return shared_device_of(device).failed_at

    @asynccontextmanager
    async def _handle_request(
        self, name: str, values: Mapping[str, Any], writer: str
    ) -> AsyncIterator[None]:
        """Hold a device's lock. Report any failure for `values`, and raise it as `RefusedError`."""
        with self._report_failure(name, values, writer):
            if self._leases.recently_stalled():  # another gateway may have written newer values
                text = "the gateway was stalled, so the value may be stale; retry the write"
                raise RefusedError(BUSY, text)
            async with self._device_locks[name]:
                self._reject_during_change(name)
                yield

    @contextmanager
    def _report_failure(self, name: str, values: Mapping[str, Any], writer: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 - only this write may fail
            if isinstance(error, RefusedError):
                refused = error
            elif isinstance(error, DeviceError):
                refused = to_client_exception(error)
            elif isinstance(error, ModbossError):
                refused = RefusedError(ILLEGAL_VALUE, str(error))
            else:
                refused = self._reporter.to_device_failure(name, error)
            for mapping, value in values.items():
                self.report_rejection(name, mapping, value, writer, refused)
            raise refused from None

    def _reject_during_change(self, name: str) -> None:
        """Reject a write during a shutdown or its device's reload, as its lease might never end."""
        if self._is_stopping:
            raise RefusedError(BUSY, "the gateway is stopping; retry the write")
        if name in self._reloading_devices:
            raise RefusedError(BUSY, f"a reload is changing {name}; retry the write")

    async def _create_writer(
        self, name: str, mappings: Iterable[str], guard: Callable[[], None] | None = None
    ) -> DeviceWriter:
        device, config = self._find_writable(name, mappings)
        if guard is not None:
            guard()  # before any request, so that a backlog doesn't cost a timeout per write
        output = await DeviceWriter.create(device, config, mappings)
        output.guard = guard
        return output

    def _find_writable(
        self, name: str, mappings: Iterable[str]
    ) -> tuple[AsyncDevice[Any], DeviceConfig]:
        device = self._device(name)
        config = self._config().devices.get(name)
        if device is None or config is None:
            raise RefusedError(GATEWAY_PATH_UNAVAILABLE, f"this gateway does not poll {name}")
        for mapping in mappings:
            if mapping not in config.writes:
                text = f"{mapping} has no rule in `writes` of {name}"
                raise RefusedError(ILLEGAL_FUNCTION, config.disabled_rules.get(mapping, text))
        return device, config

    async def _require_settled(self, output: DeviceWriter, preserved: Mapping[int, int]) -> None:
        """Reject a write that must preserve bits of holding registers that are still settling.

        Writing back their stale reading would undo a confirmed write, and writing their new value
        again could repeat a command.
        """
        name = output.config.name
        neighbors = [
            mapping.name
            for mapping in self._leases.settling_mappings(output)
            if mapping.object_type == "holding_register"
            and any(mask & preserved.get(key, 0) for key, mask in owned_bits(mapping).items())
        ]
        await self._leases.read_and_settle(name, output.device, neighbors)
        for neighbor in neighbors:
            if self._store[name, neighbor].in_flight:
                text = f"{neighbor} is still settling in the same register; retry the write"
                raise RegisterSettlingError(BUSY, text)

    async def _execute(
        self,
        output: DeviceWriter,
        values: dict[str, Any],
        writer: str,
        reason: str = "",
        block: BlockWrite | None = None,
    ) -> dict[str, Any]:
        """Write validated values, or forward the `block` that contains them, unless unchanged."""
        name = output.config.name
        rules = output.config.writes
        timers: dict[str, int] = {}
        for mapping in values:
            timers |= timer_values(rules[mapping], rules[mapping].lease)
            _validate_safe_value(output, mapping)
        modboss.encode(output.schema, timers)  # fail before anything is stored or sent

        names = dict.fromkeys([*values, *self._leases.settling_values(output, values)])
        current = await self._leases.read_and_settle(name, output.device, names)
        stored = {point.mapping: point.value for point in self if point.device == name}
        if any(current[key] == value != stored.get(key) for key, value in values.items()):
            # One bad reading, such as 0, must not make a new value look redundant.
            current = await self._leases.read_and_settle(name, output.device, names)
        now = self._store.now()
        boot_time = self._store.boot_time
        previous = {mapping: self._store.get((name, mapping)) for mapping in values}
        plans: dict[str, Plan] = {}
        for mapping, value in values.items():
            readable = is_readable(output.device, mapping)
            write = Write(name, mapping, value, writer, self._gateway, readable)
            plans[mapping] = write_state.plan_write(
                previous[mapping], write, rules[mapping], current[mapping], now
            )
        output.settling = self._leases.settling_values(output, values)
        for mapping, plan in plans.items():
            # A reading can't make up for a lost response if it may show the value regardless.
            may_show_value = plan.point.ambiguous if plan.changes else plan.required
            if may_show_value:
                output.settling.setdefault(mapping, plan.point.value)
        required = any(plan.required for plan in plans.values())
        required = required or await self._may_differ(output, values, block)

        self._reject_during_change(name)  # one may have started while the device was being read
        if output.guard is not None:
            output.guard()
        config = self._config()
        await self._store.commit(plans.values(), boot_time)
        if required:
            confirmed = False
            try:
                if block is None:
                    await output.write(values | timers)
                else:
                    await output.forward(block, values, timers)
                    if block.is_multiple_write:
                        self._leases.note_multiple_write((name, mapping) for mapping in values)
                confirmed = True
            finally:
                await self._finish_write(
                    output, plans, previous, current, boot_time=boot_time, confirmed=confirmed
                )

        for mapping, plan in plans.items():
            read_back_soon = plan.changes and not rules[mapping].repeats
            self._leases.note_write((name, mapping), read_back_soon=read_back_soon)
            self._reporter.note_success(name, mapping, writer)
            if not required and config.may_starve_watchdog(name, mapping):
                self._reporter.warn_of_skip(name, mapping, writer)
            if plan.changes and not plan.point.is_rounding(current[mapping]):
                old = previous[mapping]
                old_value = old.value if old is not None and old.in_flight else current[mapping]
                report_write(name, mapping, old_value, values[mapping], writer, reason)
        return {mapping: current[mapping] for mapping in values}

    async def _may_differ(
        self, output: DeviceWriter, names: Collection[str], block: BlockWrite | None
    ) -> bool:
        """Return whether registers may need a write although their set points are unchanged."""
        # They may have been written under another name, before a reload, or as a timer.
        if output.settling or self._leases.recently_remapped(output.config.name):
            return True
        if any(rule.timer in names for rule in output.config.writes.values()):
            return True
        # Different registers can decode to the same value.
        return block is not None and await output.read_block(block) != list(block.values)

    async def _finish_write(
        self,
        output: DeviceWriter,
        plans: Mapping[str, Plan],
        previous: Mapping[str, SetPoint | None],
        current: Mapping[str, Any],
        *,
        boot_time: float,
        confirmed: bool,
    ) -> None:
        """Start the settling time of the values that were sent, and roll back the others."""
        sent = []
        # A shutdown may cancel any await, so every failed value is withdrawn before the first one.
        for mapping, plan in plans.items():
            key = (output.config.name, mapping)
            now = self._store.now()
            step_s = self._store.boot_time - boot_time  # a clock step only shifts stored records
            attempted = plan.point.shift_clock(step_s)
            old = previous[mapping]
            old = None if old is None else old.shift_clock(step_s)
            if mapping not in output.reached:
                self._store.record_soon(write_state.roll_back(old, attempted, now))
            elif not confirmed and _may_be_rewritten(output, old, attempted):
                if old is None or not old.until:  # let the value show before a watchdog gets `safe`
                    self._leases.note_write(key, read_back_soon=False)
                readable = is_readable(output.device, mapping)
                self._store.record_soon(
                    write_state.mark_failed(
                        old, attempted, current[mapping], now, readable=readable
                    )
                )
            elif confirmed and _needs_confirmation(output, attempted):
                self._store.record_soon(write_state.mark_confirmed(self._store[key]))
            elif plan.changes:
                sent.append(key)
        for key in sent:
            await self._store.mark_sent(key)
        if not confirmed:
            await self._store.save_or_warn()


def _may_be_rewritten(output: DeviceWriter, old: SetPoint | None, new: SetPoint) -> bool:
    """Return whether the gateway may write a value, for its own lease or that of a nearby bit."""
    has_lease = bool(new.until) or (old is not None and old.owes_safe_value)
    return has_lease or bool(output.schema.mappings[new.mapping].shares)


def _needs_confirmation(output: DeviceWriter, point: SetPoint) -> bool:
    """Return whether a lease can only be restored once its confirmation has been recorded."""
    rule = output.config.writes[point.mapping]
    if rule.lease is None or rule.repeats or is_readable(output.device, point.mapping):
        return False
    return not point.confirmed


def _validate_safe_value(output: DeviceWriter, name: str) -> None:
    """Reject a lease that could never end, because its safe value can't be written.

    Loading the file checks this too, except for SunSpec points, which are discovered later.
    """
    rule = output.config.writes[name]
    expires_on_device = rule.repeats or rule.timer is not None
    if rule.safe is None or expires_on_device:
        return
    try:
        modboss.encode(output.schema, to_codec_values(output.schema, {name: rule.safe}))
    except ModbossError as error:
        text = f"the lease could never end: {error}; correct `safe` in the gateway file"
        raise RefusedError(ILLEGAL_VALUE, text) from None


def _parse_and_validate(
    device: AsyncDevice[Any], config: DeviceConfig, name: str, text: str
) -> Any:
    """Return the value that `text` specifies, validated as far as is possible without I/O."""
    rule = config.writes[name]
    if not device.finds_names:
        return validate_written_value(device.schema, name, text, rule, text)
    value = parse_value(text)  # encoding a SunSpec point takes its current scale factor
    is_allowed_number = isinstance(value, int | float) and rule.forbids(value) is None
    return value if is_allowed_number else text  # a string supersedes no other value


def _validate(
    output: DeviceWriter, values: Mapping[str, Any], texts: Mapping[str, str] = EMPTY
) -> dict[str, Any]:
    """Check values against their rules, and return them as the device would read them back."""
    rules = output.config.writes
    return {
        name: validate_written_value(output.schema, name, value, rules[name], texts.get(name))
        for name, value in values.items()
    }
