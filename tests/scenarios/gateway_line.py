# SPDX-License-Identifier: Apache-2.0
"""A gateway keeps leases and serves clients on a line, while some of its units are off.

Every write has a unique value, which identifies it on the line. Unit 1 is only off during a
`power_cut`.
"""

from __future__ import annotations

import asyncio
import json
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from tests.scenarios.gateway import MAX_BACKLOG_S, STALE_AFTER_S
from tests.scenarios.gateway_plant import PROXY_PORT, SAFE_VALUE
from tests.scenarios.line_outages import is_outage
from tests.scenarios.line_simulation import (
    MAX_LEASED_DEMOTION_S,
    UNITS,
    WAITS_S,
    LineSimulation,
    draw_line_settings,
    draw_switched_units,
)
from tests.scenarios.scenario import Scenario, Step, draw_options, draw_subset
from tests.support.gateway import run_gateway
from tests.support.shared_line import (
    PATH_UNAVAILABLE,
    READ_REGISTERS,
    TARGET_FAILED,
    WRITE_REGISTER,
    call_proxy,
    initial_value,
)
from tests.support.waiting import async_wait_until

LEASE_S = 40
SETTLING_TIME_S = 10
OPERATOR_VALUE = 20
MAX_FEED_GAP_S = 2 * MAX_LEASED_DEMOTION_S
"""Leaves time for the retries of failing reads, but not for a second try without a feed."""
RULES = {
    "speed": {},
    "limit": {"for": LEASE_S, "safe": SAFE_VALUE},
    "watchdog": {"for": LEASE_S, "safe": SAFE_VALUE, "repeats": True},
    "reserve": {"for": 86400, "safe": SAFE_VALUE},
}
EXPIRING = ("limit", "watchdog")
RESET_RULES = {name: {"for": 900, "safe": SAFE_VALUE} for name in ("setting", "command")}
"""The values that a unit loses in a restart. `command` is write-only."""
ALL_RULES = RULES | RESET_RULES
ADDRESSES = {name: 10 * index for index, name in enumerate(["power", "status", *ALL_RULES])}
OUTAGE_ACTIONS = ["restart", "power_cut"]
OPTIONAL_ACTIONS = ["switch_off", "switch_on", "read", "overrule", "ignore_reads", *OUTAGE_ACTIONS]
RECOVERY_TIME_S = 150
"""Covers a demoted unit's turn, and the wait for the other units' next requests."""


def generate(rng):
    choices = ["write", *draw_subset(rng, OPTIONAL_ACTIONS)]
    actions = [*["write"] * rng.randint(0, 3), "switch_off"]
    actions += rng.choices(choices, k=rng.randint(1, 7))
    units = draw_subset(rng, UNITS)
    steps = []
    for action in actions:
        options = draw_options(rng, 0.7, wait=WAITS_S)
        if action.startswith("switch"):
            options["units"] = draw_switched_units(rng)
        elif action == "write":
            options |= {"unit": rng.choice(units), "name": rng.choice(list(RULES))}
        elif action == "read":
            options |= {"unit": rng.choice(units), "count": rng.choice([1, 20])}
        elif action == "ignore_reads":
            options["unit"] = rng.choice(UNITS[1:])
        elif action in OUTAGE_ACTIONS:
            options |= {"unit": rng.choice(UNITS[1:]), "seconds": rng.choice([4, 12, 20, 130])}
            options |= draw_options(rng, 0.4, exception=[PATH_UNAVAILABLE, TARGET_FAILED])
        steps.append(Step(action, **options))
    return Scenario(*steps, **draw_line_settings(rng), **draw_options(rng, 0.2, attempts=[1]))


def run(scenario):
    return GatewayLineSimulation(scenario).run()


class Lease(NamedTuple):
    """A client's write to a value with `for`, which may have failed."""

    unit: int
    name: str
    value: int
    answered_at: float


class GatewayLineSimulation(LineSimulation):
    def __init__(self, scenario):
        super().__init__(scenario)
        self.leases = []
        self.leased_units = set()
        self.overruled_at = None
        self.given_up = set()
        """The devices, mappings and values of the leases that the gateway has given up."""

    async def main(self):
        with tempfile.TemporaryDirectory() as directory:
            async with self.line.serve(self.over) as url, self.run_gateway(Path(directory), url):
                await self.lease_for_operator()
                await self.run_steps()
                await self.finish_calls(3000)
                await asyncio.sleep(LEASE_S)
                if "night" in self.settings:
                    await self.check_night(self.leased_units)
                    self.check_safe_values()
                await self.check_morning(ADDRESSES["power"])
                self.check_safe_values()
                self.check_feeds()
                for lease in self.leases:
                    self.check_lease(lease)
        if self.overruled_at is not None:
            self.check_operator_change()

    def run_gateway(self, directory, url):
        registers = {name: {"address": ADDRESSES[name], "mode": "rw"} for name in ADDRESSES}
        registers["command"]["mode"] = "w"
        (directory / "unit.yaml").write_text(json.dumps({"holding_registers": registers}))
        entry = {
            "address": url,
            "schema": "unit.yaml",
            "timeout": self.timeout_s,
            "groups": {"all": {"every": self.poll_interval_s, "names": ["power"]}},
            "writes": ALL_RULES,
            "serve": [{"listen": f"127.0.0.1:{PROXY_PORT}", "writes": list(ALL_RULES)}],
        }
        if "attempts" in self.settings:
            entry["attempts"] = self.settings["attempts"]
        devices = {f"unit{unit}": {**entry, "unit": unit} for unit in UNITS}
        return run_gateway(
            directory, {"devices": devices, "prometheus": False, "disk_buffer": False}
        )

    async def lease_for_operator(self):
        """Lease the value that `overrule` changes, and wait until it has settled."""
        await asyncio.sleep(5)
        value = next(self.unique_values)
        await call_proxy(PROXY_PORT, 1, WRITE_REGISTER, ADDRESSES["reserve"], value)
        await asyncio.sleep(SETTLING_TIME_S + 5)

    def on_event(self, event, _measurements, metadata):
        if event.startswith(("gateway.write.", "modboss.unit.")):
            self.trace(event, *metadata.values())
        if event == "gateway.write.overruled":
            self.given_up.add((metadata["device"], metadata["mapping"], int(metadata["old"])))

    # -- Steps ------------------------------------------------------------------------------------

    async def do_write(self, unit=2, name="limit"):
        if (unit, name) != (1, "reserve"):
            self.start_call(self.write(unit, name))

    async def do_read(self, unit=2, count=1):
        self.start_call(self.read(unit, count))

    async def do_overrule(self):
        """Change a leased value at the panel of unit 1."""
        self.line.registers[1, ADDRESSES["reserve"]] = OPERATOR_VALUE
        self.overruled_at = time.monotonic()

    async def do_ignore_reads(self, unit=2):
        self.line.dead.discard(unit)
        self.line.unreadable.add(unit)
        self.working_since[unit] = float("inf")

    async def do_restart(self, unit=2, seconds=20, exception=None):
        """Switch a unit off during its leases, and on again with values that are new to them."""
        await self.restart(unit, {unit}, seconds, exception)

    async def do_power_cut(self, unit=2, seconds=12, exception=None):
        """Like `restart`, but all other units are off for the same time."""
        await self.restart(unit, {unit, *(set(UNITS) - self.line.dead)}, seconds, exception)

    async def restart(self, unit, switched_units, seconds, exception):
        await self.do_switch_on([unit])
        values = {name: next(self.unique_values) for name in RESET_RULES}
        for name, value in values.items():
            self.leased_units.add(unit)
            if await call_proxy(PROXY_PORT, unit, WRITE_REGISTER, ADDRESSES[name], value) is None:
                return  # the line is too busy
        settled_at = time.monotonic() + SETTLING_TIME_S
        await async_wait_until(
            lambda: max(self.reading_times(unit, "setting")) > settled_at, timeout=300, interval=1
        )
        await asyncio.sleep(1)

        start = time.monotonic()
        await self.do_switch_off(switched_units)
        if exception is not None:
            self.line.converter_timeout_s = self.timeout_s / 2
            self.line.converter_exception = exception
        for name in values:
            self.line.registers[unit, ADDRESSES[name]] = next(self.unique_values)
        await asyncio.sleep(seconds)
        self.line.converter_timeout_s = None
        await self.do_switch_on(switched_units)
        await asyncio.sleep(RECOVERY_TIME_S)
        self.check_restart(unit, values, start)

    async def write(self, unit, name):
        value = next(self.unique_values)
        start = time.monotonic()
        response = await call_proxy(PROXY_PORT, unit, WRITE_REGISTER, ADDRESSES[name], value)
        elapsed_s = time.monotonic() - start
        example = f"unit {unit}: {name}={value}"
        if "for" in RULES[name]:
            self.leased_units.add(unit)
            self.leases.append(Lease(unit, name, value, time.monotonic()))
        if response is not None:
            executed = [write.number for write in self.executed_writes(unit, name)]
            self.check(value in executed, "unexecuted-write-confirmed", example)
        elif self.working_since[unit] < start - self.timeout_s:
            self.check(elapsed_s > MAX_BACKLOG_S, "write-to-working-unit-fails", example)
        elif elapsed_s < STALE_AFTER_S:
            self.check(self.request_times(unit, start), "write-not-sent", example)

    async def read(self, unit, count):
        address = ADDRESSES["status"]
        for _ in range(count):
            value = await call_proxy(PROXY_PORT, unit, READ_REGISTERS, address, 1)
            self.check(value in {None, initial_value(unit, address)}, "wrong-register", value)
            await asyncio.sleep(5)

    # -- Invariants -------------------------------------------------------------------------------

    def executed_writes(self, unit, name):
        return self.line.executed(unit, WRITE_REGISTER, ADDRESSES[name])

    def reading_times(self, unit, name):
        return [read.at for read in self.line.executed(unit, READ_REGISTERS, ADDRESSES[name])]

    def had_outage_before_reading(self, unit, name, changed_at):
        """Return whether an outage ended between the two readings that surround a change."""
        readings = self.reading_times(unit, name)
        start = max(at for at in readings if at <= changed_at)
        end = min((at for at in readings if at > changed_at), default=time.monotonic())
        return is_outage(self.line.requests, unit, start, end)

    def check_restart(self, unit, values, start):
        is_restored = self.line.value(unit, ADDRESSES["setting"]) == values["setting"]
        is_reported = (f"unit{unit}", "setting", values["setting"]) in self.given_up
        self.check(is_restored or is_reported, "lease-dropped-silently", values)
        commands = [write.number for write in self.executed_writes(unit, "command")]
        rewrites = commands.count(values["command"]) - 1
        if self.had_outage_before_reading(unit, "setting", start):
            self.check(is_restored, "lease-not-restored", values)
            self.check(rewrites > 0, "write-only-lease-not-restored", values)
        self.check(rewrites <= 1, "command-repeated", values)

    def check_operator_change(self):
        if not self.had_outage_before_reading(1, "reserve", self.overruled_at):
            value = self.line.value(1, ADDRESSES["reserve"])
            self.check(value == OPERATOR_VALUE, "operator-change-undone", value)

    def check_safe_values(self):
        for unit in set(UNITS) - self.line.dead:
            for name in EXPIRING:
                if writes := self.executed_writes(unit, name):
                    is_safe = writes[-1].number == SAFE_VALUE
                    self.check(is_safe, "safe-value-missing", f"unit {unit}: {name}")

    def check_feeds(self):
        """Check that a unit that confirms its feeds keeps getting them, even if its reads fail."""
        for unit in UNITS:
            off_at = max((at for other, at in self.switch_offs if other == unit), default=0)
            feeds = [
                write.at for write in self.executed_writes(unit, "watchdog") if write.at > off_at
            ]
            self.check_gaps(MAX_FEED_GAP_S, unit, feeds, "watchdog-starves")

    def check_lease(self, lease):
        # The lease starts at some time during the client's call, so this is its latest expiry.
        expires_by = lease.answered_at + RULES[lease.name]["for"]
        for request in self.line.requests:
            if request.is_write and request.number == lease.value:
                self.check(request.at <= expires_by, "expired-value-written", lease)

        writes = self.executed_writes(lease.unit, lease.name)
        start = next((write.at for write in writes if write.number == lease.value), None)
        if start is None:
            return
        end = time.monotonic()
        if lease.name != "watchdog":  # a watchdog is also fed after its lease
            reverts = (write.at for write in writes if write.number == SAFE_VALUE)
            end = next((at for at in reverts if at > start), end)
        self.check_tried_every(
            MAX_LEASED_DEMOTION_S, lease.unit, start, end, "leased-unit-not-tried"
        )
