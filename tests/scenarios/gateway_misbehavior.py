# SPDX-License-Identifier: Apache-2.0
"""Failed writes and single bad readings, for both kinds of `gateway` scenario."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod

from tests.scenarios.gateway_plant import (
    DEVICE_FAILURE,
    ILLEGAL_VALUE,
    NAMES,
    SAFE_VALUE,
    WRITE_REGISTER,
    Failure,
    Write,
)
from tests.scenarios.scenario import Scenario, Step, draw_options, draw_subset
from tests.scenarios.simulation import Simulation
from tests.support.shared_line import call_proxy

MISBEHAVIOR_SHARE = 0.6
LEASED = ("limit", "watchdog")


def add_misbehavior(rng, scenario):
    """Insert steps into some scenarios. Call this last, so that a seed keeps its other steps."""
    if rng.random() >= MISBEHAVIOR_SHARE:
        return scenario
    steps = list(scenario.steps)
    actions = draw_subset(rng, ["failed_write", "bad_reading"])
    written = [step.options["name"] for step in steps if step.options.get("name") in LEASED]
    for _ in range(rng.randint(1, 4)):
        action = rng.choice(actions)
        options = {"name": rng.choice(written or LEASED)}
        options |= draw_options(rng, 0.7, wait=[1, 4.5, 12, 19, 85])
        if action == "failed_write":
            options |= draw_options(rng, 0.6, code=[None, None, ILLEGAL_VALUE])
            if options.get("code") != ILLEGAL_VALUE:
                options |= draw_options(rng, 0.5, applied_after=[0, 1.5, 7])
        else:
            options |= draw_options(rng, 0.3, value=[0])
        steps.insert(rng.randint(min(1, len(steps)), len(steps)), Step(action, **options))
    return Scenario(*steps, **scenario.settings)


class MisbehaviorSimulation(Simulation, ABC):
    """A subclass provides `device`, `unique_values` and `active_ports`."""

    def __init__(self, scenario):
        super().__init__(scenario)
        self.failed_writes = []

    @abstractmethod
    def active_ports(self):
        """Return the proxy ports of the gateways that poll the device."""

    def on_event(self, event, _measurements, metadata):
        # Nobody else writes to the device. After a lease, a power cut can look like another client.
        if event == "gateway.write.overruled":
            self.check(int(metadata["old"]) == SAFE_VALUE, "lease-given-up", metadata)

    async def call(self, port, write):
        """Send a write through the proxy, and return whether it was confirmed."""
        address = NAMES.index(write.name)
        response = await call_proxy(port, 1, WRITE_REGISTER, address, write.value)
        write.answered_at = time.monotonic()
        return response is not None

    def note_confirmation(self, write):
        """Receive a write that succeeded, which a read-back can do for one that timed out."""

    async def do_failed_write(self, name="limit", code=DEVICE_FAILURE, applied_after=None):
        await self.write_to_active(name, Failure(code, applied_after))

    async def write_to_active(self, name, failure=None):
        for port in self.active_ports():
            write = Write(name, next(self.unique_values))
            self.device.failures[write.value] = failure
            try:
                confirmed = await self.call(port, write)
            except ConnectionRefusedError:  # the gateway is still starting
                continue
            if confirmed:
                self.note_confirmation(write)
            else:
                self.failed_writes.append(write)

    async def do_bad_reading(self, name="limit", value=65535):
        self.device.bad_readings[name] = value

    def check_failed_writes(self, failed_writes):
        for write in failed_writes:
            for sent in self.device.writes:
                if sent.value == write.value and sent.at > write.answered_at:
                    was_shown = self.device.shown_at(write) < sent.at
                    self.check(was_shown, "failed-write-sent-later", sent)

    def check_leased_registers(self, requested):
        for name in LEASED:
            allowed = {SAFE_VALUE, *(write.value for write in requested if write.name == name)}
            for sent in self.device.writes:
                if sent.name == name:
                    self.check(sent.value in allowed, "unrequested-value-written", sent)
            if applied := self.device.applied[name]:
                self.check(applied[-1] == SAFE_VALUE, "safe-value-missing", name)
