# SPDX-License-Identifier: Apache-2.0
"""The steps and invariants that `modbus_line` and `gateway_line` have in common.

Units switch off for seconds or minutes, but nothing else on the line fails. The invariants can
therefore be strict about which requests the units receive, and when. Unit 1 is always on.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import time
from collections import defaultdict

from tests.scenarios.scenario import draw_options
from tests.scenarios.simulation import Simulation
from tests.support.shared_line import SharedLine

# The documented limits.
MAX_DEMOTION_S = 120
MAX_LEASED_DEMOTION_S = 30

UNITS = range(1, 7)
WAITS_S = [0.5, 3, 8, 19, 45, 70, 200]
TOLERANCE_S = 1.5
"""Covers the gateway's tick, and the queued requests of units that respond."""
DUSK_S = 300
NIGHT_S = 360
FIRST_VALUE = 10_000


def draw_line_settings(rng):
    settings = draw_options(
        rng, 0.25, over=["rtu"], every=[2, 7, 60], timeout=[0.5, 1], tick=[0.016], night=[True]
    )
    if "over" in settings:
        settings |= draw_options(rng, 0.5, stray_byte=["00", "ff"])
    return settings


def draw_switched_units(rng):
    return sorted(rng.sample(UNITS[1:], rng.choice([1, 1, 3, 5])))


class LineSimulation(Simulation):
    def __init__(self, scenario):
        super().__init__(scenario)
        self.over = self.settings.get("over", "tcp")
        self.timeout_s = self.settings.get("timeout", 3)
        self.poll_interval_s = self.settings.get("every", 10)
        self.line = SharedLine()
        self.line.stray_byte = bytes.fromhex(self.settings.get("stray_byte", ""))
        self.line.on_request = self.record_request
        self.switch_offs = []
        self.timeout_starts = []
        self.lost_writes = defaultdict(set)
        """The addresses and values that each unit has missed since its last clear response."""
        self.unique_values = itertools.count(FIRST_VALUE)
        self.working_since = defaultdict(lambda: -math.inf)

    def record_request(self, request):
        self.trace("line receives", *request[1:])
        lost_writes = self.lost_writes[request.unit]
        write = (request.address, request.number)
        # If a lost write is repeated, its confirmation could be the late one, so the link waits.
        if not request.is_executed or (request.is_write and write in lost_writes):
            self.timeout_starts.append(request.at)
            if request.is_write:
                lost_writes.add(write)
        else:
            lost_writes.clear()

    async def do_switch_off(self, units=(2,)):
        self.line.dead.update(units)
        self.switch_offs += [(unit, time.monotonic()) for unit in units]
        self.working_since.update(dict.fromkeys(units, math.inf))

    async def do_switch_on(self, units=UNITS):
        self.line.dead.difference_update(units)
        self.line.unreadable.difference_update(units)
        for unit in units:
            self.working_since[unit] = min(self.working_since[unit], time.monotonic())

    def request_times(self, unit, start, end=math.inf):
        requests = self.line.requests
        return [sent.at for sent in requests if sent.unit == unit and start <= sent.at <= end]

    def blocked_time(self, start, end):
        """Return how much of a period the line spent on timeouts."""
        # After a timeout, a serial link also waits for the line to be quiet.
        cost_s = self.timeout_s + (0.2 if self.over == "rtu" else 0)
        return sum(max(0, min(end, at + cost_s) - max(start, at)) for at in self.timeout_starts)

    def check_tried_every(self, interval_s, unit, start, end, invariant):
        times = [start, *self.request_times(unit, start, end), end]
        self.check_gaps(interval_s, unit, times, invariant)

    def check_gaps(self, interval_s, unit, times, invariant):
        """Check the gaps between a unit's requests. Only timeouts in the queue may extend one."""
        for earlier, later in itertools.pairwise(times):
            due_at = earlier + interval_s
            if later > due_at:
                delay_s = later - due_at - self.blocked_time(due_at, later)
                example = f"unit {unit}: no request for {later - earlier:.1f} s"
                self.check(delay_s <= TOLERANCE_S, invariant, example)

    async def check_night(self, leased_units=()):
        """Check that units that stay off take little more of the line than their tries need."""
        await asyncio.sleep(DUSK_S + NIGHT_S)
        now = time.monotonic()
        share = self.blocked_time(now - NIGHT_S, now) / NIGHT_S
        leased_count = len(self.line.dead.intersection(leased_units))
        max_share = 0.2 + 1.25 * leased_count * self.timeout_s / MAX_LEASED_DEMOTION_S
        if not self.line.unreadable:
            self.check(share <= max_share, "dead-units-take-the-line", f"{share:.0%}")

    async def check_morning(self, polled_address):
        """Switch all units on, and check that they return to their poll interval."""
        await self.do_switch_on()
        await asyncio.sleep(MAX_DEMOTION_S + self.timeout_s)
        start = time.monotonic()
        await asyncio.sleep(self.poll_interval_s + TOLERANCE_S)
        polled = {
            request.unit
            for request in self.line.requests
            if request.at > start and request.address == polled_address
        }
        self.check(polled == set(UNITS), "poll-never-recovers", set(UNITS) - polled)
        first_at = self.line.requests[0].at
        for unit in UNITS:
            self.check_tried_every(MAX_DEMOTION_S, unit, first_at, start, "unit-not-tried")
