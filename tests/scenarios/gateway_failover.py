# SPDX-License-Identifier: Apache-2.0
"""A client takes leases through one or two gateways, which stall, stop, restart and lose power.

These are a part of the `gateway` harness. The device is always reachable, and every write has a
unique value. The gateways' clocks agree, except between a boot and the following synchronization.
Only restarts happen in that period, and only a power cut coincides with another fault.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import math
import tempfile
import time
from contextlib import closing, contextmanager
from contextvars import ContextVar
from pathlib import Path
from unittest.mock import patch

from heliograph.apps.gateway import Gateway, load
from tests.apps.gateway.clock_steps import TIME_ERROR, TIME_OK, change_stored_boot
from tests.scenarios.gateway_misbehavior import MisbehaviorSimulation
from tests.scenarios.gateway_plant import DEVICE_PORT, PROXY_PORT, SAFE_VALUE, SCHEMA, Device
from tests.scenarios.scenario import Scenario, Step, draw_options, draw_subset
from tests.support.faulty_network import Host, faulty_network

LEASE_S = 90
RULES = {
    "limit": {"for": LEASE_S, "safe": SAFE_VALUE},
    "watchdog": {"for": LEASE_S, "safe": SAFE_VALUE, "repeats": True},
}
CLOCKS = ["synchronized", "1970", "saved_earlier", "saved_at_power_cut"]
"""What a machine's clock shows when it boots."""
CLUSTER_PORT = 7200
FIRST_VALUE = 10
RECOVERY_TIME_S = 8
SYNCHRONIZATION_DELAY_S = 25
TOLERANCE_S = 0.5

_current_machine = ContextVar("current_machine", default=None)


def generate(rng):
    gateways = rng.choice([1, 2, 2, 2])
    faults = ["reboot", "power_cut", "restart", "shutdown", *["stall"] * (gateways - 1)]
    faults = draw_subset(rng, faults)
    names = draw_subset(rng, list(RULES))
    steps = []
    for _ in range(rng.randint(1, 3)):
        steps += draw_writes(rng, names)
        action = rng.choice(faults)
        options = draw_options(rng, 0.5, wait=[1, 12, 100])
        if action == "stall":
            options["seconds"] = rng.choice([5, 6, 12, 40])
        elif action == "reboot":
            options |= {"seconds": rng.choice([20, 60, 150]), "clock": rng.choice(CLOCKS)}
        elif action == "power_cut":
            options |= {"seconds": rng.choice([20, 150]), "clocks": rng.choices(CLOCKS, k=gateways)}
        elif action == "shutdown":
            options |= draw_options(
                rng, 0.7, apart=[0.02, 0.5, 0.99, 1.01, 1.3, 4], seconds=[0, 20, 150]
            )
        if action in {"reboot", "restart", "shutdown"}:
            options["role"] = rng.choice(["active", "standby"])
        steps.append(Step(action, **options))
    return Scenario(*steps, *draw_writes(rng, names), gateways=gateways)


def draw_writes(rng, names):
    """Return writes whose first may be queued before the peer has noticed the latest fault."""
    waits = [rng.choice([0, 0.5, 3]), rng.choice([1, 4.5, 4.5]), 15]
    return [Step("write", name=rng.choice(names), wait=wait) for wait in waits[: rng.randint(0, 3)]]


class Machine:
    """A computer that runs a gateway, and has its own clock."""

    def __init__(self, index, directory):
        self.name = f"g{index}@127.0.0.1"
        self.directory = directory / self.name
        self.cluster_port = CLUSTER_PORT + index
        self.proxy_port = PROXY_PORT + index
        self.clock_error_s = 0.0
        self.synchronized_at = -math.inf
        self.stalled_until = -math.inf
        self.started_at = -math.inf
        self.host = None
        self.gateway = None
        self.task = None

    @property
    def is_synchronized(self):
        return time.monotonic() >= self.synchronized_at

    @property
    def is_active(self):
        return not self.host.crashed and "state" in self.gateway.state()["devices"]["pump"]

    def start(self):
        def run():
            _current_machine.set(self)
            self.gateway = Gateway(load(self.directory / "gateway.yaml"))
            self.task = asyncio.create_task(self.gateway.run())

        self.started_at = time.monotonic()
        self.host = Host(self.name)
        self.host.run(run)

    async def stop(self):
        self.gateway.stop()
        await self.task

    async def lose_power(self, network):
        """Stop the gateway, without the messages and the saves of a graceful shutdown."""
        path = self.directory / "gateway.writes"
        content = path.read_text() if path.exists() else '{"set_points": []}'
        network.crash(self.host, silently=True)
        await self.stop()
        path.write_text(content)

    def boot(self, clock, off_s):
        change_stored_boot(self.directory / "gateway.writes")
        self.clock_error_s = {
            "synchronized": 0,
            "1970": 30 - time.time(),
            "saved_earlier": -off_s - 900,
            "saved_at_power_cut": -off_s,
        }[clock]
        delay_s = 0 if clock == "synchronized" else SYNCHRONIZATION_DELAY_S
        self.synchronized_at = time.monotonic() + delay_s
        self.start()


@contextmanager
def separate_machines():
    """Give each machine its own wall clock, and hold its timers while it is stalled."""
    read_clock = time.time
    run_timer = asyncio.TimerHandle._run

    def is_synchronized():
        machine = _current_machine.get()
        return machine is None or machine.is_synchronized

    def read_own_clock():
        return read_clock() + (0 if is_synchronized() else _current_machine.get().clock_error_s)

    def run_unless_stalled(timer):
        machine = timer._context.get(_current_machine)
        if machine is not None and time.monotonic() < machine.stalled_until:
            # A process that resumes reads its sockets before it runs its timers.
            timer._loop.call_at(machine.stalled_until + 0.001, run_unless_stalled, timer)
        elif not timer.cancelled():
            run_timer(timer)

    with (
        patch("time.time", read_own_clock),
        patch.object(asyncio.TimerHandle, "_run", run_unless_stalled),
        patch(
            "heliograph.store._clock_correction._adjtimex",
            lambda _: TIME_OK if is_synchronized() else TIME_ERROR,
        ),
    ):
        yield


class FailoverSimulation(MisbehaviorSimulation):
    def __init__(self, scenario):
        super().__init__(scenario)
        self.device = Device(0.01, self.trace)
        self.machines = []
        self.network = None
        self.fault = None
        """The task that ends the latest fault."""
        self.writes = []
        """The client's confirmed writes."""
        self.unsynchronized_boots = []
        """When a gateway booted with neither a synchronized clock nor a running peer."""
        self.shutdowns = []
        """The start and end of each graceful stop after which no gateway was left."""
        self.unique_values = itertools.count(FIRST_VALUE)

    async def main(self):
        with (
            tempfile.TemporaryDirectory() as directory,
            patch("heliograph.apps.gateway._gateway.add_process_measurements"),  # uses threads
            faulty_network() as self.network,
            separate_machines(),
        ):
            indexes = range(self.settings["gateways"])
            self.machines = [Machine(index, Path(directory)) for index in indexes]
            plant = Host("plant")
            await plant.run(asyncio.create_task, self.run_plant())
            # The device still has its connections to the machines that lost power.
            self.network.crash(plant, silently=True)
            await asyncio.sleep(1)
        for name in RULES:
            self.check_writes(name)
        self.check_failed_writes(self.failed_writes)
        self.check_leased_registers([*self.writes, *self.failed_writes])

    async def run_plant(self):
        # `async with` would wait for the connections of the machines that lost power.
        with closing(await asyncio.start_server(self.device.serve, "127.0.0.1", DEVICE_PORT)):
            for machine in self.machines:
                self.write_config(machine)
                machine.start()
            await asyncio.sleep(RECOVERY_TIME_S)
            await self.run_steps()
            await self.wait_for_recovery()
            await asyncio.sleep(LEASE_S + RECOVERY_TIME_S)
            for machine in self.machines:
                await machine.stop()

    def write_config(self, machine):
        entry = {
            "address": f"tcp://127.0.0.1:{DEVICE_PORT}",
            "schema": "pump.yaml",
            "groups": {"all": {"every": 60, "names": ["speed"]}},
            "writes": RULES,
            "serve": [{"listen": f"127.0.0.1:{machine.proxy_port}", "writes": list(RULES)}],
        }
        config = {"devices": {"pump": entry}, "disk_buffer": False}
        if len(self.machines) > 1:
            seeds = {peer.name: f"127.0.0.1:{peer.cluster_port}" for peer in self.machines}
            config["cluster"] = {
                "name": machine.name,
                "listen": seeds[machine.name],
                "seeds": seeds,
            }
        machine.directory.mkdir()
        (machine.directory / "pump.yaml").write_text(json.dumps(SCHEMA))
        (machine.directory / "gateway.yaml").write_text(json.dumps(config))

    def active_ports(self):
        return (machine.proxy_port for machine in self.machines if machine.is_active)

    def note_confirmation(self, write):
        self.writes.append(write)

    def on_event(self, event, measurements, metadata):
        super().on_event(event, measurements, metadata)
        if event.startswith("gateway.write.") or event == "gateway.device.taken":
            self.trace(event, *metadata.values())

    async def wait_for_recovery(self):
        if self.fault is not None:
            await self.fault
            await asyncio.sleep(RECOVERY_TIME_S)

    async def wait_for_clocks(self):
        """Wait until every clock is synchronized, and the gateways have saved the correction."""
        synchronized_at = max(machine.synchronized_at for machine in self.machines)
        await asyncio.sleep(max(0, synchronized_at + 3 - time.monotonic()))

    def select(self, role):
        machines = sorted(self.machines, key=lambda machine: machine.is_active)
        return machines[-1 if role == "active" else 0]

    def hold_traffic(self, machine, seconds):
        for peer in self.machines:
            self.network.stall(peer.name, machine.name, seconds)
            self.network.stall(machine.name, peer.name, seconds)

    # -- Steps ------------------------------------------------------------------------------------

    async def do_write(self, name="limit"):
        await self.write_to_active(name)

    async def do_stall(self, seconds=6):
        """Freeze the standby, while the following steps continue."""
        await self.wait_for_recovery()
        await self.wait_for_clocks()
        standby = self.select("standby")
        standby.stalled_until = time.monotonic() + seconds
        self.hold_traffic(standby, seconds)
        self.fault = asyncio.create_task(asyncio.sleep(seconds))

    async def do_restart(self, role="active"):
        await self.wait_for_recovery()
        machine = self.select(role)
        start = time.monotonic()
        await machine.stop()
        if not any(peer.started_at < start - 1 for peer in self.machines if peer is not machine):
            self.shutdowns.append((start, time.monotonic()))
        machine.start()

    async def do_shutdown(self, role="active", apart=0, seconds=3):
        """Stop all gateways gracefully, beginning with `role`, and later start them together."""
        await self.wait_for_recovery()
        await self.wait_for_clocks()
        await asyncio.sleep(
            max(machine.started_at for machine in self.machines) + 2 - time.monotonic()
        )
        first = self.select(role)
        held = dict(self.device.values)
        start = time.monotonic()

        async def stop(machine):
            await asyncio.sleep(0 if machine is first else apart)
            await machine.stop()

        await asyncio.gather(*map(stop, self.machines))
        self.shutdowns.append((start, time.monotonic()))
        for name in RULES:
            if applied := self.device.applied[name]:
                self.check(applied[-1] == SAFE_VALUE, "shutdown-leaves-leased-value", name)
        await asyncio.sleep(seconds)
        for machine in self.machines:
            machine.start()
        await asyncio.sleep(RECOVERY_TIME_S)
        for write in self.writes:
            if held[write.name] == write.value and self.is_running(write, time.monotonic()):
                # A failed write that has taken effect meanwhile may have replaced the value.
                is_restored = self.device.values[write.name] >= write.value
                self.check(is_restored, "lease-not-resumed", write)

    async def do_reboot(self, role="active", seconds=20, clock="synchronized"):
        """Switch one machine off, while the following steps continue."""
        await self.wait_for_recovery()
        await self.wait_for_clocks()
        machine = self.select(role)
        self.hold_traffic(machine, 5)  # otherwise, a reset would tell the peer immediately
        await machine.lose_power(self.network)
        self.fault = asyncio.create_task(self.boot_later({machine: clock}, seconds))

    async def do_power_cut(self, seconds=20, clocks=("synchronized", "synchronized")):
        """Switch the whole site off. A machine that was off already returns with the others."""
        if self.fault is not None:
            self.fault.cancel()
        await self.wait_for_clocks()
        running = [machine for machine in self.machines if not machine.host.crashed]
        await asyncio.gather(*(machine.lose_power(self.network) for machine in running))
        self.device.lose_power()
        clock_by_machine = dict(zip(self.machines, clocks, strict=False))
        self.fault = asyncio.create_task(self.boot_later(clock_by_machine, seconds))
        await self.wait_for_recovery()

    async def boot_later(self, clock_by_machine, seconds):
        await asyncio.sleep(seconds)
        for machine, clock in clock_by_machine.items():
            self.trace(machine.name, "boots with the clock", clock)
            machine.boot(clock, seconds)
            if not machine.is_synchronized and len(clock_by_machine) == len(self.machines):
                self.unsynchronized_boots.append(time.monotonic())

    # -- Invariants -------------------------------------------------------------------------------

    def check_writes(self, name):
        wanted = [write for write in self.writes if write.name == name]
        received = [write for write in self.device.writes if write.name == name]
        failed = {write.value: write for write in self.failed_writes}
        for sent in received:
            if sent.value in failed and sent.at <= failed[sent.value].answered_at:
                continue  # the client's own request
            # A repeat that is already in progress may precede a write that has just arrived.
            earlier = [write for write in wanted if self.device.received_at(write) <= sent.at]
            if not earlier:
                continue
            newest = earlier[-1]
            if sent.value != SAFE_VALUE:
                self.check(sent.value >= newest.value, "replaced-value-written", sent)
                lease = newest
                if sent.value in failed and not self.is_running(newest, failed[sent.value].at):
                    lease = failed[sent.value]  # a failed write can start a lease, but extends none
                is_leased = sent.at <= lease.answered_at + LEASE_S + TOLERANCE_S
                self.check(is_leased, "expired-value-written", sent)
            elif any(start <= sent.at <= end for start, end in self.shutdowns):
                continue
            elif newest.answered_at < sent.at:
                self.check(not self.is_running(newest, sent.at), "lease-ended-early", newest)

    def is_running(self, write, now):
        """Return whether a confirmed write's lease can't have ended yet."""
        has_unknown_age = any(write.at < at < now for at in self.unsynchronized_boots)
        return now < write.at + LEASE_S - TOLERANCE_S and not has_unknown_age
