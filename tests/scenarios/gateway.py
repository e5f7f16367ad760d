# SPDX-License-Identifier: Apache-2.0
"""Proxy and MQTT clients write through a gateway, to a device that is slow or fails.

Except for the switch, every write has a unique value, which identifies it at the device. Some of
the scenarios come from `gateway_failover` instead, in which the gateways fail. Both kinds get
the failed writes and bad readings of `gateway_misbehavior`.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import tempfile
import time
from collections import Counter
from pathlib import Path
from unittest.mock import patch

from heliograph.apps.gateway import Gateway, load
from tests.scenarios import gateway_failover
from tests.scenarios.gateway_misbehavior import LEASED, MisbehaviorSimulation, add_misbehavior
from tests.scenarios.gateway_plant import (
    BUSY,
    DEVICE_PORT,
    NAMES,
    PROXY_PORT,
    RULES,
    SAFE_VALUE,
    SCHEMA,
    Broker,
    Device,
    ProxyClient,
    Write,
)
from tests.scenarios.scenario import Scenario, Step, draw_options, draw_subset
from tests.scenarios.simulation import pause

# The documented limits.
STALE_AFTER_S = 5
MAX_BACKLOG_S = 30

TIMEOUT_S = 3
TOLERANCE_S = 0.05
FAILOVER_SHARE = 0.4
FIRST_VALUE = 10
UNLEASED = ("speed", "flow", "dose")


def generate(rng):
    draw = gateway_failover.generate if rng.random() < FAILOVER_SHARE else draw_single_gateway
    return add_misbehavior(rng, draw(rng))


def draw_single_gateway(rng):
    actions = [*draw_subset(rng, ["proxy", "mqtt"]) * 2, *draw_subset(rng, ["fault", "reset"])]
    names = draw_subset(rng, NAMES)
    steps = []
    for _ in range(rng.randint(2, 9)):
        action = rng.choice(actions)
        options = draw_options(rng, 0.5, wait=[0.1, 1, 2.9, 6, 21])
        if action == "fault":
            options |= draw_options(rng, 0.5, kind=["busy", "disconnect"], seconds=[1, 4, 25])
        elif action != "reset":
            options["name"] = rng.choice(names)
            options |= draw_options(rng, 0.5, count=[2, 4, 8], interval=[0.2, 1, 3])
        if action == "proxy":
            options |= draw_options(rng, 0.4, disconnect_after=[0, 1, 3, 8])
        steps.append(Step(action, **options))
    settings = draw_options(
        rng,
        0.3,
        latency=[0.3, 1, 2.5],
        spacing=[0.5, 2],
        connect_delay=[2, 6],
        dead_units=[1, 2],
        attempts=[1, 5],
        tick=[0.001, 0.016],
    )
    return Scenario(*steps, **settings)


def run(scenario):
    if "gateways" in scenario.settings:
        return gateway_failover.FailoverSimulation(scenario).run()
    return GatewaySimulation(scenario).run()


class GatewaySimulation(MisbehaviorSimulation):
    def __init__(self, scenario):
        super().__init__(scenario)
        self.device = Device(self.settings.get("latency", 0.01), self.trace)
        self.broker = Broker()
        self.persistent_client = None
        self.writes = []
        self.bursts = []
        """The lists of MQTT writes that arrived together."""
        self.drops = Counter()
        self.logged_writes = set()
        self.resets = 0
        self.read_back_writes = []
        """The writes that timed out, but that the gateway confirmed by reading them back."""
        self.unique_values = itertools.count(FIRST_VALUE)
        self.switch_values = itertools.cycle([1, 0])

    async def main(self):
        with (
            tempfile.TemporaryDirectory() as directory,
            patch("heliograph.apps.gateway._mqtt.publisher.BrokerConnection", self.broker.connect),
            patch("heliograph.apps.gateway._gateway.add_process_measurements"),  # uses threads
        ):
            async with await asyncio.start_server(self.device.serve, "127.0.0.1", DEVICE_PORT):
                gateway = Gateway(load(self.write_config(Path(directory))))
                self.start_call(gateway.run())
                await asyncio.sleep(10)
                self.persistent_client = await self.connect()
                await self.run_steps()
                await self.wait_until_quiet()
                self.persistent_client.close()
                gateway.stop()
                await self.finish_calls(60)
            self.check_daily_counts(Path(directory, "gateway.writes"))
        self.check_proxy_writes()
        self.check_mqtt_writes()
        self.check_order()
        self.check_reports()
        self.check_leases()
        rejected = [write for write in self.writes if write.code]
        self.check_failed_writes([*self.failed_writes, *rejected])
        self.check_leased_registers([*self.writes, *self.failed_writes, *self.read_back_writes])

    def write_config(self, directory):
        entry = {
            "address": f"tcp://127.0.0.1:{DEVICE_PORT}",
            "schema": "pump.yaml",
            "timeout": TIMEOUT_S,
            "groups": {"all": {"every": 15, "names": ["speed", "flow"]}},
        }
        for key in ("spacing", "connect_delay", "attempts"):
            if key in self.settings:
                entry[key] = self.settings[key]
        serve = [{"listen": f"127.0.0.1:{PROXY_PORT}", "writes": NAMES}]
        devices = {"pump": {**entry, "writes": RULES, "serve": serve}}
        for index in range(self.settings.get("dead_units", 0)):
            devices[f"dead{index}"] = {**entry, "unit": index + 2}
        mqtt = {"broker": "mqtt://127.0.0.1", "writes": True}
        config = {"devices": devices, "disk_buffer": False, "mqtt": mqtt}
        (directory / "pump.yaml").write_text(json.dumps(SCHEMA))
        (directory / "gateway.yaml").write_text(json.dumps(config))
        return directory / "gateway.yaml"

    async def wait_until_quiet(self):
        """Wait until the device has received no new value for longer than a lease takes to end."""
        is_slow = self.settings.keys() - {"attempts", "tick"}
        previous = None
        while True:
            count = sum(
                (write.name, write.value) != ("watchdog", SAFE_VALUE)
                for write in self.device.writes
            )
            if count == previous:
                return
            previous = count
            await asyncio.sleep(150 if is_slow else 60)

    def active_ports(self):
        return [PROXY_PORT]

    def note_confirmation(self, write):
        self.read_back_writes.append(write)

    def on_event(self, event, measurements, metadata):
        super().on_event(event, measurements, metadata)
        if event.startswith("gateway.write."):
            self.trace(event, *metadata.values())
        if event == "gateway.write.dropped":
            self.drops[metadata["mapping"]] += 1
        elif event == "gateway.write.done":
            self.logged_writes.add((metadata["mapping"], int(metadata["new"])))

    # -- Actions ----------------------------------------------------------------------------------

    async def connect(self):
        client = ProxyClient(*await asyncio.open_connection("127.0.0.1", PROXY_PORT))
        self.start_call(client.receive())
        return client

    def create_write(self, name, client=None):
        value = next(self.switch_values if name == "switch" else self.unique_values)
        self.writes.append(Write(name, value, client))
        return self.writes[-1]

    async def do_proxy(self, name="dose", count=1, interval=0, disconnect_after=None):
        """Write on the persistent connection, or on new ones that close after some seconds."""
        for _ in range(count):
            client = self.persistent_client
            if disconnect_after is not None:
                client = await self.connect()
                asyncio.get_running_loop().call_later(disconnect_after, client.close)
            client.send(self.create_write("dose" if name == "switch" else name, client))
            await pause(interval)

    async def do_mqtt(self, name="speed", count=1, interval=0):
        for _ in range(count):
            self.broker.send(self.create_write(name))
            await pause(interval)
        if not interval:
            self.bursts.append(self.writes[-count:])

    async def do_fault(self, kind="silence", seconds=8):
        self.device.fault = kind
        self.device.fault_ends_at = time.monotonic() + seconds

    async def do_reset(self):
        """Make the device lose the value that has a long lease."""
        self.resets += 1
        self.device.values["reserve"] = 0

    # -- Invariants -------------------------------------------------------------------------------

    def was_executed(self, write):
        return write.value in self.device.executed(write.name)

    def had_working_device(self, write):
        failed_at = max(self.device.fault_ends_at, self.device.timed_out_at)
        return write.at > failed_at + TIMEOUT_S + TOLERANCE_S

    def may_exceed_daily_limit(self, name):
        received = {write.value for write in self.device.writes if write.name == name}
        return name == "flow" and len(received) >= RULES[name]["max_per_day"]

    def is_stale(self, write, now):
        now -= TOLERANCE_S
        since = write.at + TOLERANCE_S
        signs = [
            now - write.at > STALE_AFTER_S,
            any(since < at + TIMEOUT_S < now for at in self.device.ignored_at),
            write.client is not None and write.client.closed_at < now,
        ]
        return sum(signs) >= 2

    def send_times(self, write):
        times = [sent.at for sent in self.device.writes if sent.value == write.value]
        # Any later request may be a lease's.
        return times if write.name in UNLEASED else times[:1]

    def check_proxy_writes(self):
        for write in self.writes:
            if write.client is None:
                continue
            for sent_at in self.send_times(write):
                self.check(not self.is_stale(write, sent_at), "stale-write-sent", write)
            if write.code == 0:
                self.check(self.was_executed(write), "unexecuted-write-confirmed", write)
            elif write.code == BUSY:
                self.check(not self.was_executed(write), "rejected-write-executed", write)
            if write.client is self.persistent_client:
                self.check(write.code is not None, "write-never-answered", write)
            if write.code and self.had_working_device(write):
                is_backlog = write.answered_at - write.at > MAX_BACKLOG_S
                has_cause = is_backlog or self.may_exceed_daily_limit(write.name)
                self.check(has_cause and write.code == BUSY, "working-line-rejects-write", write)

    def check_mqtt_writes(self):
        for name in NAMES:
            writes = [write for write in self.writes if write.name == name and not write.client]
            if not writes:
                continue
            newest = writes[-1]
            if self.had_working_device(newest) and not self.may_exceed_daily_limit(name):
                holds_value = self.device.values[name] == newest.value
                is_written = holds_value if name == "switch" else self.was_executed(newest)
                self.check(is_written, "newest-value-lost", newest)
            if name in {"dose", "switch"} and self.had_working_device(writes[0]):
                self.check_actions_are_not_merged(name, writes)
            if name == "dose":
                for write, newer in itertools.pairwise(writes):
                    for sent_at in self.send_times(write):
                        is_abandoned = newer.at < sent_at - TOLERANCE_S and self.is_stale(
                            write, sent_at
                        )
                        self.check(not is_abandoned, "stale-command-sent", write)
        for burst in self.bursts:
            if burst[0].name not in {"dose", "switch"}:
                written = [write.value for write in burst[:-1] if self.was_executed(write)]
                self.check(not written, "superseded-value-written", written)

    def check_actions_are_not_merged(self, name, writes):
        finished_at = max((write.at for write in self.device.writes), default=0)
        # The requests that follow the last write take up to half of the limit.
        if finished_at - writes[0].at < MAX_BACKLOG_S / 2 and "dead_units" not in self.settings:
            wanted = [write.value for write in writes]
            executed = [value for value in self.device.executed(name) if value in wanted]
            self.check(executed == wanted, "actions-merged", f"{name}: {executed} of {wanted}")

    def check_order(self):
        executed = [
            write.value
            for write in self.device.writes
            if write.name in UNLEASED and write.code == 0
        ]
        for client in (None, self.persistent_client):
            sent = {write.value for write in self.writes if write.client is client}
            values = [value for value in executed if value in sent]
            self.check(values == sorted(set(values)), "writes-reordered-or-repeated", values)

    def check_reports(self):
        for name, value in self.broker.published | self.logged_writes:
            if value is not None and value >= FIRST_VALUE:
                self.check(value in self.device.applied[name], "unexecuted-write-confirmed", value)
        for name in ("speed", "dose"):
            lost = [
                write
                for write in self.writes
                if write.name == name and not self.was_executed(write)
            ]
            minimum = sum(map(self.had_working_device, lost))
            # A proxy write is reported by address until it has been decoded.
            drops = self.drops[name] + self.drops[f"holding_register {NAMES.index(name)}"]
            self.check(minimum <= drops <= len(lost), "drops-miscounted", lost)

    def check_daily_counts(self, state_file):
        points = json.loads(state_file.read_text())["set_points"] if state_file.exists() else []
        for point in points:
            if point["mapping"] in UNLEASED:
                received = sum(write.name == point["mapping"] for write in self.device.writes)
                self.check(point["writes"] <= received, "unsent-write-counted", point)

    def check_leases(self):
        for name in LEASED:
            if self.device.executed(name):
                self.check(self.device.values[name] == SAFE_VALUE, "safe-value-missing", name)
        if feeds := [
            write.at for write in self.device.writes if write.name == "watchdog" and write.code == 0
        ]:
            self.check(time.monotonic() - feeds[-1] < 120, "watchdog-starves")
        executed = self.device.executed("reserve")
        if executed and self.device.fault is None and self.resets == 1:
            self.check(self.device.values["reserve"] == executed[-1], "lease-not-restored")
