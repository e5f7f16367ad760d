# SPDX-License-Identifier: Apache-2.0
"""Concurrent reads, writes and polls on a shared link, with device faults and cancellation.

Whatever happens, a value comes from its own register, a write is executed at most once and is
reported truthfully, and the link works again once the devices do.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import defaultdict
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace

import anyio

import heliograph
from heliograph import modboss
from heliograph.modboss import virtual
from tests.scenarios.modbus_events import EventChecker, ScheduleChecker
from tests.scenarios.modbus_plant import (
    FAULTS,
    READABLE,
    TIMEOUT_S,
    WRITABLE,
    Meter,
    SimulatedMeter,
    add_stray_bytes,
)
from tests.scenarios.scenario import Scenario, Step, draw_options, draw_subset
from tests.scenarios.simulation import Simulation, pause
from tests.support.memory_network import record_traffic
from tests.support.modbus_clients import open_client

UNITS = (1, 2)
DEAD_UNITS = (3, 4, 5)
MAX_BACKOFF_S = 10
MAX_RESYNCHRONIZATION_S = 240
DOCUMENTED_ERRORS = (modboss.DeviceError, modboss.WrongCountError)
# There are only a few delays, so that cancellations, timeouts and responses often coincide.
DELAYS_S = [0, 0, 0.01, 0.02, 0.1, 0.2, 0.5, 1, 1, 1.2, 1.5, 2, 3]
OPTIONAL_ACTIONS = [
    *("read", "write", "write", "set_bit", "read_total", "poll", "stop_poll"),
    *("drop_connections", "toggle_server", "link", "stall"),
]
STRAY_BYTES = ["00 response", "response 00", "ff response ff", "00 ff response"]
TOTALS = {"T": 500_000, "0": 0, "F": 0xFFFFFFFF}
"""The readings of a counter: its true value, that of a sleeping device, and a glitch."""


def generate(rng):
    settings = draw_options(
        rng,
        0.3,
        close_after=[0, 0.5],
        connect_delay=[0.2, 1],
        message_spacing=[0.1, 0.5],
        max_timeouts=[1, 2],
        on_refusal=["split"],
        max_gap=[2],
        single_writes=[False],
        zero_ids=[True],
        resembles_echo=[True],
        no_mask_write=[True],
        unreadable=["h1", "i11", "w21"],
        latency=[0.01, 0.1],
        tick=[0.01, 0.1],
        close_early=DELAYS_S,
        caller_timeout=[0.5, 0.9, 1, 1.5],
    )
    settings["over"] = rng.choice(["tcp", "tcp", "udp", "rtu+tcp", "ascii+tcp", "rtu"])
    if "tcp" in settings["over"]:
        settings |= draw_options(rng, 0.35, pymodbus=["async", "sync"])
    actions = ["read", "fault", *draw_subset(rng, OPTIONAL_ACTIONS)]
    faults = draw_subset(rng, draw_subset(rng, list(FAULTS)))
    steps = [generate_step(rng, rng.choice(actions), faults) for _ in range(rng.randint(3, 30))]
    settings |= draw_options(rng, 0.15, ignores_unmapped=[True])
    settings |= draw_options(rng, 0.2, dead_units=[1, 3], default_backoff=[True])
    if "default_backoff" in settings:
        outage = Step("outage", **draw_options(rng, 0.5, unit=[2], seconds=[10, 150]))
        steps.insert(rng.randrange(len(steps)), outage)
    if settings["over"] not in {"tcp", "udp"} and "pymodbus" not in settings:
        settings |= draw_options(rng, 0.4, stray_bytes=STRAY_BYTES)
    if "pymodbus" in settings:
        settings |= draw_options(rng, 0.5, pymodbus_retries=[1, 3])
    return Scenario(*steps, **settings)


def generate_step(rng, action, faults):
    options = draw_options(rng, 0.5, wait=DELAYS_S, turns=range(6))
    if action in {"read", "write", "set_bit", "poll", "fault"}:
        options |= draw_options(rng, 0.3, unit=[2])
    if action in {"read", "write", "set_bit", "link"}:
        options |= draw_options(rng, 0.25, cancel_after=DELAYS_S, deadline=DELAYS_S)
    if "cancel_after" in options:
        options |= draw_options(rng, 0.7, cancel_turns=range(10))
    match action:
        case "read":
            options["names"] = rng.sample(READABLE, rng.choice([1, 1, 2, 5]))
            options |= draw_options(rng, 0.3, retry=[False])
        case "write":
            options["names"] = rng.sample(WRITABLE, rng.choice([1, 1, 3]))
            options |= draw_options(rng, 0.3, verify=[True], retry=[False])
        case "read_total":
            options["readings"] = "".join(rng.choices("T000FFF", k=rng.choice([2, 10])))
        case "poll":
            options["names"] = rng.sample(READABLE, rng.choice([1, 1, 2, 5]))
            options |= draw_options(rng, 0.7, every=[None, 1, 60])
        case "stop_poll":
            options |= draw_options(rng, 0.5, restart=[True])
        case "link":
            options |= draw_options(rng, 0.5, method=["connect"])
        case "stall":
            options |= draw_options(rng, 0.5, seconds=[1, 2])
        case "fault":
            options["fault"] = rng.choice(faults)
            options |= draw_options(rng, 0.3, times=[2, 3, 6, 12], only=["write"])
    return Step(action, **options)


def run(scenario):
    simulation = ModbusSimulation(scenario)
    with add_stray_bytes(simulation.settings.get("stray_bytes", "response")):
        return simulation.run()


@dataclass
class Write:
    """A call of `write`, and what its caller may assume about each name."""

    unit: int
    values: dict[str, int]
    confirmed: set[str] = field(default_factory=set)
    denied: set[str] = field(default_factory=set)
    unsent: set[str] = field(default_factory=set)
    """The names that had not been sent when the call ended or was canceled."""


class ModbusSimulation(Simulation):
    def __init__(self, scenario):
        super().__init__(scenario)
        splits_batches = "on_refusal" in self.settings
        self.over = self.settings.get("over", "tcp")
        self.uses_pymodbus = "pymodbus" in self.settings
        self.unreadable = self.settings.get("unreadable") if splits_batches else None
        self.events = EventChecker(self.check, splits_batches=splits_batches)
        self.dead_units = DEAD_UNITS[: self.settings.get("dead_units", 0)]
        self.unique_numbers = itertools.count(10_000)
        self.writes = []
        self.confirmed_bits = dict.fromkeys(UNITS, 0)
        self.totals_read = []
        self.total_lock = asyncio.Lock()
        self.schedules = {}
        self.polled_values = defaultdict(dict)

    async def main(self):
        self.meters = {unit: self.create_meter(unit) for unit in UNITS}
        dead_meters = [self.create_dead_meter(unit) for unit in self.dead_units]
        self.traffic = record_traffic()
        async with (
            virtual.VirtualServer(
                *self.meters.values(), *dead_meters, over=self.over
            ) as self.server,
            self.create_link() as self.link,
        ):
            self.devices = {unit: self.create_device(unit) for unit in UNITS}
            async with self.link, self.create_polling() as self.polling, self.poll_dead_units():
                consumer = asyncio.create_task(self.consume_updates())
                await asyncio.sleep(0)
                await self.run_steps()
                if "close_early" in self.settings:
                    await asyncio.sleep(self.settings["close_early"])
                else:
                    await self.check_recovery()
            await self.finish_calls(60)
            await consumer
            await asyncio.sleep(30)
        self.check(not self.events.is_connected, "connection-left-open")
        self.check_writes()

    def select_settings(self, *names):
        return {name: self.settings[name] for name in names if name in self.settings}

    def create_meter(self, unit):
        quirks = []
        if "latency" in self.settings:
            quirks.append(virtual.Delay(self.settings["latency"]))
        if "zero_ids" in self.settings and not self.uses_pymodbus:
            quirks.append(virtual.WrongTransaction(number=0))
        meter = SimulatedMeter(unit, quirks, self.unreadable, "resembles_echo" in self.settings)
        meter.ignores_unmapped = "ignores_unmapped" in self.settings
        meter.on_request = lambda request: self.trace(f"unit {unit} executes", request)
        return meter

    def create_dead_meter(self, unit):
        meter = self.create_meter(unit)
        meter.add_fault(FAULTS["request lost"])
        return meter

    def create_polling(self):
        if "default_backoff" in self.settings:
            return modboss.Polling()
        return modboss.Polling(max_backoff=MAX_BACKOFF_S)

    def poll_dead_units(self):
        def check_cycle(update):
            self.check(not update.values, "dead-unit-has-values", update.values)

        polling = modboss.Polling(on_cycle=check_cycle)
        for unit in self.dead_units:
            polling.add(self.create_device(unit), ["h0"], every=5, group=f"dead{unit}")
        return polling

    @asynccontextmanager
    async def create_link(self):
        options = self.select_settings("message_spacing")
        if not self.uses_pymodbus:
            options |= self.select_settings("close_after", "connect_delay", "max_timeouts")
            yield modboss.Link(self.server.transport, **options)
            return
        kind = "sync pymodbus" if self.settings["pymodbus"] == "sync" else "async pymodbus"
        transport = replace(self.server.transport, timeout=TIMEOUT_S)
        async with open_client(kind, transport, self.settings.get("pymodbus_retries", 0)) as client:
            yield modboss.Link(client, **options)
        # pymodbus can start several of these tasks, and `close` only cancels the last one.
        for task in asyncio.all_tasks():
            if task.get_name() == "transport reconnect":
                task.cancel()

    def create_device(self, unit):
        options = self.select_settings("on_refusal", "max_gap", "single_writes")
        if not self.uses_pymodbus:
            options["timeout"] = TIMEOUT_S
        return modboss.AsyncDevice(Meter, self.link, unit, **options)

    def on_event(self, event, measurements, metadata):
        self.trace(event, *(metadata[key] for key in ("names", "result") if key in metadata))
        self.events.receive(event, measurements, metadata)
        if event == "modboss.poll.cycle" and (schedule := self.schedules.get(metadata["group"])):
            schedule.receive_cycle(measurements, isinstance(metadata["outcome"], heliograph.Ok))

    # -- Steps ------------------------------------------------------------------------------------

    def call(self, function, deadline=None, cancel_after=None, cancel_turns=0, on_end=lambda: None):
        """Start a call, which a cancel scope's deadline or `Task.cancel` may interrupt."""

        async def call_with_deadline():
            with suppress(*DOCUMENTED_ERRORS), anyio.move_on_after(deadline):
                await function()
                self.check(not task.cancelling(), "cancellation-swallowed")
            on_end()

        async def cancel():
            await pause(cancel_after, cancel_turns)
            task.cancel()
            on_end()

        task = self.start_call(call_with_deadline())
        if cancel_after is not None:
            self.start_call(cancel())

    def call_options(self, retry):
        options = {"context": {"id": next(self.unique_numbers)}}
        if not retry:
            options["retry"] = None
        return options

    async def do_read(self, unit=1, names=("h0",), retry=True, **interruptions):
        async def read():
            confirmed = {write.values[name] for write in self.writes for name in write.confirmed}
            values = await self.devices[unit].read(names, **self.call_options(retry))
            self.check_values(unit, values)
            for name, value in values.items():
                if name in WRITABLE:
                    missed = confirmed.intersection(self.later_values(unit, name, value))
                    self.check(not missed, "read-misses-confirmed-write", name)

        self.call(read, **interruptions)

    async def do_write(self, unit=1, names=("w20",), retry=True, verify=False, **interruptions):
        values = {name: next(self.unique_numbers) for name in names}
        record = Write(unit, values)
        self.writes.append(record)

        async def write():
            try:
                await self.devices[unit].write(values, verify=verify, **self.call_options(retry))
            except modboss.VerifyError as error:
                for name in error.not_written:
                    is_current = self.meters[unit][name] == values[name]
                    self.check(not is_current, "verification-denies-applied-write", error)
            except modboss.DeviceError as error:
                reported = {*error.written, *error.not_written}
                self.check(reported == set(names), "write-error-omits-names", error)
                record.confirmed = set(error.written)
                record.denied = set(error.not_written) - set(error.unknown)
            else:
                record.confirmed = set(names)

        def record_unsent():
            record.unsent |= {name for name in names if not self.may_be_sent(values[name])}

        self.call(write, on_end=record_unsent, **interruptions)

    async def do_set_bit(self, unit=1, **interruptions):
        mask = 1 << next(self.unique_numbers) % 16

        async def set_bit():
            await self.devices[unit].change_bits("flags", set_bits=mask)
            self.confirmed_bits[unit] |= mask

        if "no_mask_write" in self.settings and not self.confirmed_bits[unit]:
            self.meters[unit].add_fault([virtual.Refuse(1)], names="flags", only="write", times=1)
        self.call(set_bit, **interruptions)

    async def do_read_total(self, readings="T"):
        async def read_in_order():
            async with self.total_lock:
                for reading in readings if self.totals_read else "T" + readings:
                    self.meters[1]["total"] = TOTALS[reading]
                    await self.read_total()

        self.call(read_in_order)

    async def do_link(self, method="disconnect", **interruptions):
        self.call(getattr(self.link, method), **interruptions)

    async def do_poll(self, unit=1, names=("h0",), every=5):
        if len(self.polling.groups) < 3 and list(names) != [self.unreadable]:
            group = f"group{next(self.unique_numbers)}"
            self.polling.add(self.devices[unit], names, every=every, group=group)
            if every and every <= MAX_BACKOFF_S:
                self.schedules[group] = ScheduleChecker(self.check, every)

    async def do_stop_poll(self, restart=False):
        if not self.polling.groups:
            return
        self.schedules.pop(self.polling.groups[0].name, None)
        if restart:
            self.polling.restart(self.polling.groups[0])
        else:
            self.polling.remove(self.polling.groups[0])

    async def do_fault(self, unit=1, fault="response lost", times=1, only=None):
        if fault == "stale connection" and (self.uses_pymodbus or "tcp" not in self.over):
            return  # only a new connection would end this fault
        self.meters[unit].add_fault(FAULTS[fault], times=times, only=only)

    async def do_outage(self, unit=1, seconds=70):
        """Switch a unit off while both are polled, so that later steps may find it demoted."""
        for polled_unit in UNITS:
            await self.do_poll(polled_unit)
        with self.meters[unit].add_fault(FAULTS["request lost"]):
            await asyncio.sleep(seconds)

    async def do_drop_connections(self):
        self.server.drop_connections()

    async def do_toggle_server(self):
        if self.over == "rtu":
            return  # a restarted server would have another pseudo-terminal
        if self.server.serving:
            await self.server.stop()
        else:
            await self.server.start()

    # -- Invariants -------------------------------------------------------------------------------

    async def consume_updates(self):
        async for update in self.polling.updates():
            self.check_values(update.device.unit.device_id, update.values)
            self.polled_values[update.group.name].update(update.changed)
            await asyncio.sleep(1.5)  # a slow consumer, for which updates are merged

    async def read_total(self):
        """Check that a glitch only becomes the counter's level after five consecutive readings."""
        try:
            total = await self.devices[1].read("total")
        except modboss.ImpossibleValueError as error:
            self.totals_read.append(error.value)
            return
        self.totals_read.append(total)
        if total != TOTALS["T"]:
            runs = (list(run) for key, run in itertools.groupby(self.totals_read) if key == total)
            self.check(max(map(len, runs)) >= 5, "glitch-accepted", self.totals_read)

    def later_values(self, unit, name, value):
        history = self.meters[unit].history(name)
        return history[history.index(value) + 1 :] if value in history else []

    def may_be_sent(self, value):
        if self.over == "rtu":
            return True  # a pseudo-terminal's traffic isn't recorded
        encoded = b"%04X" % value if self.over == "ascii+tcp" else value.to_bytes(2)
        return any(encoded in data for data in self.traffic)

    def check_values(self, unit, values):
        for name, value in values.items():
            history = self.meters[unit].history(name)
            self.check(value in history, "wrong-register", f"unit {unit}: {name}={value}")

    def check_writes(self):
        for write in self.writes:
            for name, value in write.values.items():
                executions = self.meters[write.unit].history(name).count(value)
                self.check(executions <= 1, "written-twice", name)
                if executions:
                    self.check(name not in write.denied, "denied-but-written", name)
                    self.check(name not in write.unsent, "sent-after-cancellation", name)
                else:
                    self.check(name not in write.confirmed, "confirmed-but-not-written", name)
        for unit, bits in self.confirmed_bits.items():
            self.check(self.meters[unit]["flags"] & bits == bits, "bit-lost")

    async def check_recovery(self):
        await self.finish_calls(600)
        for meter in self.meters.values():
            meter.repair()
        if not self.server.serving:
            await self.server.start()
        await asyncio.sleep(130)
        if "ignores_unmapped" in self.settings:
            await asyncio.sleep(MAX_RESYNCHRONIZATION_S)
        for group in list(self.polling.groups):
            self.check_poll_recovered(group)
            self.polling.remove(group)
        for unit in UNITS:
            await self.check_caller_gets_through(unit)
            await self.check_everything_is_readable(unit)
            await self.check_write_succeeds(unit)

    def check_poll_recovered(self, group):
        self.check(not group.failure, "poll-never-recovers", group.failure)
        if group.every and not group.failure and set(group.missing) <= {self.unreadable}:
            meter = self.meters[group.device.unit.device_id]
            for name in set(group.names) - {self.unreadable, "energy"}:
                polled = self.polled_values[group.name].get(name)
                self.check(polled == meter[name], "poll-is-stale", name)

    async def check_caller_gets_through(self, unit):
        """Check that a timeout that suffices on a healthy link doesn't starve its caller."""
        delays = self.select_settings("connect_delay", "message_spacing", "tick")
        timeout = self.settings.get("caller_timeout", 60) + 2 * sum(delays.values())
        attempts = MAX_RESYNCHRONIZATION_S // 2 if "ignores_unmapped" in self.settings else 30
        for _ in range(attempts):
            with suppress(modboss.DeviceError, TimeoutError):
                async with asyncio.timeout(timeout):
                    self.check_values(unit, await self.devices[unit].read(["h7"]))
                return
            # Without jitter, every connect delay could end at the very moment of a timeout.
            await asyncio.sleep(random.uniform(2, 2.2))
        self.check(False, "caller-starves", f"unit {unit}")

    async def wait_for_resynchronization(self, unit):
        """Keep reading, because a device that ignores probes may fail reads for a few minutes."""
        with anyio.move_on_after(MAX_RESYNCHRONIZATION_S):
            while True:
                with suppress(modboss.DeviceError):
                    await self.devices[unit].read(READABLE)
                    return
                await asyncio.sleep(2)

    async def check_write_succeeds(self, unit):
        try:
            await self.devices[unit].write({"w20": next(self.unique_numbers)})
        except modboss.DeviceError as error:
            self.check(False, "writes-never-recover", repr(error))

    async def check_everything_is_readable(self, unit):
        if "ignores_unmapped" in self.settings:
            await self.wait_for_resynchronization(unit)
        try:
            async with asyncio.timeout(100):
                values = await self.devices[unit].read(READABLE)
        except (modboss.DeviceError, TimeoutError) as error:
            self.check(False, "link-never-recovers", repr(error))
            return
        self.check_values(unit, values)
        skipped = set(READABLE) - set(values) - {self.unreadable}
        self.check(not skipped, "healthy-register-skipped", skipped)
