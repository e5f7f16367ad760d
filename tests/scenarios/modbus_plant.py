# SPDX-License-Identifier: Apache-2.0
"""The simulated meters of the Modbus scenarios, and their faults.

Each constant and each written value is unique, so a value identifies its register and its write.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager
from unittest.mock import patch

from heliograph.modboss import Schema, holding_register, input_register, virtual
from heliograph.modboss._links.frames import frames

TIMEOUT_S = 1.0


class Meter(Schema):
    h0 = holding_register(0, "uint16")
    h1 = holding_register(1, "uint16")
    h2 = holding_register(2, "uint16")
    h3 = holding_register(3, "uint16")
    h7 = holding_register(7, "uint16")
    i10 = input_register(10, "uint16")
    i11 = input_register(11, "uint16")
    i12 = input_register(12, "uint16")
    i17 = input_register(17, "uint16")
    w20 = holding_register(20, "uint16", mode="rw")
    w21 = holding_register(21, "uint16", mode="rw")
    w22 = holding_register(22, "uint16", mode="rw")
    w27 = holding_register(27, "uint16", mode="rw")
    flags = holding_register(30, "uint16", mode="rw")
    energy = holding_register(12, "uint32", counter=True)
    """Rises with every read."""
    total = holding_register(50, "uint32", counter=10_000)
    """Only changes when a step sets it."""
    echo = holding_register(1024, "uint32")
    """If it holds `ECHO_LOOKALIKE`, unit 1's RTU response starts with the bytes of the request."""


CONSTANTS = ["h0", "h1", "h2", "h3", "h7", "i10", "i11", "i12", "i17"]
WRITABLE = ["w20", "w21", "w22", "w27"]
READABLE = [*CONSTANTS, *WRITABLE, "energy", "echo"]
ECHO_LOOKALIKE = 709
FIRST_ENERGY = 100_000

FAULTS = {
    "slow": [virtual.Delay(0.5 * TIMEOUT_S)],
    "just in time": [virtual.Delay(TIMEOUT_S)],
    "late": [virtual.Delay(1.5 * TIMEOUT_S)],
    "very late": [virtual.Delay(3.5 * TIMEOUT_S)],
    "paused": [virtual.Delay(9 * TIMEOUT_S)],
    "late and busy": [virtual.Delay(1.5 * TIMEOUT_S), virtual.Refuse(6)],
    "stale connection": [virtual.Delay(1e6)],
    "response lost": [virtual.Silence()],
    "request lost": [virtual.Silence(skip_execution=True)],
    "busy": [virtual.Refuse(6)],
    "target failed": [virtual.Refuse(11)],
    "close": [virtual.Close()],
    "respond and close": [virtual.Close(answered=True)],
    "reset": [virtual.Reset()],
    "truncated": [virtual.Cut(4)],
    "garbage": [virtual.Garbage()],
    "wrong count": [virtual.WrongCount(9)],
    "wrong unit": [virtual.WrongUnit(9)],
    "wrong transaction": [virtual.WrongTransaction(1000)],
}


def add_stray_bytes(pattern: str) -> AbstractContextManager[object]:
    """Surround the responses of virtual servers with bytes, as in `00 response ff`."""
    before, after = map(bytes.fromhex, pattern.split("response"))

    def create_noisy_framer(*arguments):
        framer = frames(*arguments)
        encode = framer.encode
        framer.encode = lambda *fields: before + encode(*fields) + after
        return framer

    return patch("heliograph.modboss.virtual._server_connections.frames", create_noisy_framer)


class SimulatedMeter(virtual.VirtualDevice):
    """A meter with permanent quirks, which also apply while a temporary fault is active."""

    ignores_unmapped = False
    """Whether a read of an unmapped address gets no response, instead of an exception."""

    def __init__(
        self,
        unit: int,
        quirks: Sequence[virtual.InjectedFault],
        unreadable: str | None,
        resembles_echo: bool,
    ) -> None:
        self._initial = {name: 1000 * unit + int(name[1:]) for name in CONSTANTS + WRITABLE}
        self._initial["echo"] = ECHO_LOOKALIKE if resembles_echo else unit
        super().__init__(Meter, self._initial, unit=unit, clock=time.monotonic)
        energy = itertools.count(FIRST_ENERGY)
        self["energy"] = lambda _seconds: next(energy)
        self._quirks = quirks
        self._quirk_rule = self.inject(*quirks) if quirks else None
        self._fault_rules: list[virtual.Rule] = []
        if unreadable:
            self._inject_with_quirks([virtual.Refuse(2)], names=unreadable, only="read")

    def admit(self, *args, **kwargs):
        request, faults, write_rules = super().admit(*args, **kwargs)
        is_injected = any(isinstance(fault, virtual.Refuse) for fault in faults)
        if self.ignores_unmapped and request.refused and not is_injected:
            faults = (*faults, virtual.Silence())
        return request, faults, write_rules

    def add_fault(self, faults: Sequence[virtual.InjectedFault], **conditions) -> virtual.Rule:
        rule = self._inject_with_quirks(faults, **conditions)
        self._fault_rules.append(rule)
        return rule

    def repair(self) -> None:
        for rule in self._fault_rules:
            rule.lift()

    def history(self, name: str) -> Sequence[int]:
        """Return the values that a register has had, oldest first."""
        if name == "energy":
            return range(FIRST_ENERGY, self["energy"])
        return [self._initial[name], *(value for key, value in self.written if key == name)]

    def _inject_with_quirks(
        self, faults: Sequence[virtual.InjectedFault], **conditions
    ) -> virtual.Rule:
        by_type = {type(fault): fault for fault in [*self._quirks, *faults]}
        rule = self.inject(*by_type.values(), **conditions)
        if self._quirk_rule:
            # The first matching rule wins, so the one that matches everything must be the last.
            self._quirk_rule.lift()
            self._quirk_rule = self.inject(*self._quirks)
        return rule
