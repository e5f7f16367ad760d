# SPDX-License-Identifier: Apache-2.0
"""An application polls, reads and writes the units of a line, while some of them are off.

Each call has a register to itself, which identifies its request on the line.
"""

from __future__ import annotations

import time
from typing import NamedTuple

from heliograph import Ok, modboss
from tests.scenarios.line_simulation import (
    TOLERANCE_S,
    UNITS,
    WAITS_S,
    LineSimulation,
    draw_line_settings,
    draw_switched_units,
)
from tests.scenarios.scenario import Scenario, Step, draw_options
from tests.support.shared_line import initial_value

MAX_STEPS = 12
FAST_ADDRESS = 0
HOURLY_ADDRESS = 1
CALL_ADDRESSES = range(2, 2 + MAX_STEPS)
ADDRESSES = {f"r{address}": address for address in range(CALL_ADDRESSES.stop)}
Registers = type(
    "Registers",
    (modboss.Schema,),
    {name: modboss.holding_register(ADDRESSES[name], "uint16", mode="rw") for name in ADDRESSES},
)
ACTIONS = ["switch_off", "switch_on", "read", "read", "write", "write", "restart"]


class Call(NamedTuple):
    unit: int
    started_at: float
    calls_ahead: int


def generate(rng):
    steps = []
    for action in ["switch_off", *rng.choices(ACTIONS, k=rng.randrange(2, MAX_STEPS))]:
        options = draw_options(rng, 0.5, wait=WAITS_S)
        if action.startswith("switch"):
            options["units"] = draw_switched_units(rng)
        else:
            options["unit"] = rng.choice(UNITS)
        steps.append(Step(action, **options))
    settings = draw_options(rng, 0.25, max_backoff=[0, 10, 30], hourly_groups=[True])
    return Scenario(*steps, **settings, **draw_line_settings(rng))


def run(scenario):
    return ModbusLineSimulation(scenario).run()


class ModbusLineSimulation(LineSimulation):
    def __init__(self, scenario):
        super().__init__(scenario)
        self.call_addresses = iter(CALL_ADDRESSES)
        self.devices = {}
        self.groups = {}
        self.restarts = []
        self.calls = []
        self.running_calls = 0
        self.successful_polls = []
        """The start and the end of each."""

    async def main(self):
        backoff = {key: value for key, value in self.settings.items() if key == "max_backoff"}
        async with (
            self.line.serve(self.over) as url,
            modboss.Link(modboss.transport_from_url(url)) as link,
            modboss.Polling(on_cycle=self.check_cycle, **backoff) as self.polling,
        ):
            for unit in UNITS:
                self.add_device(link, unit)
            await self.run_steps()
            await self.finish_calls(600)
            if "night" in self.settings and not backoff:
                await self.check_night()
            await self.check_morning(FAST_ADDRESS)
        self.check_order()
        self.check_turns()
        self.check_restarts()
        if backoff:
            self.check_max_backoff()

    def add_device(self, link, unit):
        device = modboss.AsyncDevice(Registers, link, unit, timeout=self.timeout_s)
        self.devices[unit] = device
        self.groups[unit] = self.polling.add(
            device, [f"r{FAST_ADDRESS}"], every=self.poll_interval_s
        )
        if "hourly_groups" in self.settings:
            self.polling.add(device, [f"r{HOURLY_ADDRESS}"], every=3600, group=f"hourly{unit}")

    def on_event(self, event, measurements, metadata):
        if event == "modboss.poll.cycle" and isinstance(metadata["outcome"], Ok):
            now = time.monotonic()
            self.successful_polls.append((now - measurements["cycle_time"] / 1e9, now))

    # -- Steps ------------------------------------------------------------------------------------

    async def do_read(self, unit=2):
        name = f"r{next(self.call_addresses)}"

        async def read():
            self.check_values(unit, await self.devices[unit].read([name], retry=None))

        self.start_call(self.check_call(unit, read()))

    async def do_write(self, unit=2):
        address = next(self.call_addresses)
        value = next(self.unique_values)

        async def write():
            await self.devices[unit].write({f"r{address}": value}, retry=None)
            self.check(self.line.value(unit, address) == value, "confirmed-but-not-written", value)

        self.start_call(self.check_call(unit, write()))

    async def do_restart(self, unit=2):
        self.restarts.append((unit, time.monotonic()))
        self.polling.restart(self.groups[unit])

    # -- Invariants -------------------------------------------------------------------------------

    async def check_call(self, unit, call):
        start = time.monotonic()
        self.calls.append(Call(unit, start, self.running_calls))
        self.running_calls += 1
        try:
            await call
        except modboss.DeviceError as error:
            self.check(self.working_since[unit] > start, "call-to-working-unit-fails", error)
            # If a probe has to precede the request, a dead unit only receives the probe.
            self.check(self.request_times(unit, start), "call-not-sent", error)
        finally:
            self.running_calls -= 1

    def check_cycle(self, update):
        self.check_values(update.device.unit.device_id, update.values)

    def check_values(self, unit, values):
        for name, value in values.items():
            is_correct = value == initial_value(unit, ADDRESSES[name])
            self.check(is_correct, "wrong-register", f"unit {unit}: {name}={value}")

    def check_order(self):
        # Only the first request counts, because a probe may repeat an earlier read.
        addresses = dict.fromkeys(request.address for request in self.line.requests)
        calls = [address for address in addresses if address in CALL_ADDRESSES]
        self.check(calls == sorted(calls), "calls-reordered", calls)

    def check_turns(self):
        """Check that no poll overtakes a call, which waits for one poll per earlier call."""
        for call in self.calls:
            # The unit's next request is no later than the call's own, or than its probe.
            sent_at = min(self.request_times(call.unit, call.started_at), default=call.started_at)
            is_overtaken = any(
                call.started_at < start and end < sent_at for start, end in self.successful_polls
            )
            self.check(not is_overtaken, "poll-overtakes-call", call)
            timeouts = sum(call.started_at < start < sent_at for start in self.timeout_starts)
            self.check(timeouts <= 2 * call.calls_ahead + 1, "call-waits-for-polls", call)

    def check_restarts(self):
        for unit, restarted_at in self.restarts:
            # A poll that is in flight isn't repeated.
            times = self.request_times(unit, restarted_at - self.timeout_s - TOLERANCE_S)
            polled_at = min(times, default=time.monotonic())
            self.check_tried_every(0, unit, restarted_at, polled_at, "restart-does-not-poll")

    def check_max_backoff(self):
        interval_s = max(self.settings["max_backoff"], self.poll_interval_s) + self.timeout_s
        start = self.line.requests[0].at
        for unit in UNITS:
            self.check_tried_every(interval_s, unit, start, time.monotonic(), "backoff-exceeded")
