# SPDX-License-Identifier: Apache-2.0
"""The write state machine, with seeded writes, delays, failures, restarts and failovers."""

from __future__ import annotations

import json
import math
import random
from collections import deque
from dataclasses import replace

import pytest

from heliograph.apps.gateway._config.gateway_config import WriteRule
from heliograph.apps.gateway._writes import write_state
from heliograph.apps.gateway._writes.write_state import (
    SETTLING_TIME_S,
    Action,
    Adjustment,
    Phase,
    SetPoint,
    Write,
)
from heliograph.modboss._links.restarts import Restart

INITIAL = 5000
SAFE = 4000
CLIENT_VALUES = (1000, 1234, 1249, 3000, SAFE, INITIAL)
FOREIGN_VALUE = 9900
LEASE = WriteRule(safe=SAFE, lease=60)
START = 1_800_000_000.0


class Register:
    """A register that applies writes in order, after a random delay, and rounds them."""

    def __init__(self, rng):
        self.value = INITIAL
        self.pending = deque()
        self._rng = rng
        self._step = rng.choice([1, 100])
        self._max_delay_s = rng.choice([0, 3, SETTLING_TIME_S - 0.5])

    def rounded(self, value):
        return round(value / self._step) * self._step

    def write(self, value, now):
        self.pending.append((now + self._rng.uniform(0, self._max_delay_s), self.rounded(value)))

    def read(self, now):
        while self.pending and self.pending[0][0] <= now:
            _, self.value = self.pending.popleft()
        return self.value


class Simulation:
    """Drives the state machine as a gateway does, and asserts its rules against the register."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.register = Register(self.rng)
        self.rule = WriteRule(
            safe=SAFE,
            lease=self.rng.choice([3, 15, 60]),
            repeats=self.rng.random() < 0.3,
            timer="seconds" if self.rng.random() < 0.2 else None,
        )
        self.has_other_client = self.rng.random() < 0.3
        self.failure_rate = self.rng.choice([0, 0.3])
        self.now = START
        self.point = None
        self.gateway = "g1"
        self.restart = Restart.NONE
        self.checked_at = -math.inf
        self.owes_safe_value = False
        self.gave_up = False
        self.failed_values = set()
        """The values whose writes have failed since the last confirmed one."""
        self.wanted_values = set()
        """The last confirmed value, and those failed ones that a reading has shown."""

    def read(self):
        current = self.register.read(self.now)
        self.wanted_values |= {current} & self.failed_values
        return current

    def send(self, value):
        """Send a write, and return its outcome."""
        outcome = "confirmed"
        if self.rng.random() < self.failure_rate:
            outcome = self.rng.choice(["rejected", "request lost", "response lost"])
        if outcome in {"confirmed", "response lost"}:
            self.register.write(value, self.now)
        return outcome

    def client_writes(self):
        value = self.rng.choice(CLIENT_VALUES)
        if self.point is not None and self.point.value and self.rng.random() < 0.4:
            value = self.point.value
        current = self.read()
        if self.point is not None:
            self.point = write_state.settle(self.point, current, self.now).point
        previous = self.point
        write = Write("inverter", "limit", value, "client", self.gateway)
        plan = write_state.plan_write(previous, write, self.rule, current, self.now)
        self.point = plan.point
        outcome = self.send(value) if plan.required else "confirmed"
        if not plan.required:
            assert not self.rule.repeats
            assert self.rule.timer is None
            assert current == value
            assert all(pending == value for _, pending in self.register.pending)
        if outcome == "rejected":
            self.point = write_state.roll_back(previous, plan.point, self.now)
            assert self.point.at > plan.point.at
            return
        if outcome == "confirmed":
            self.wanted_values = {value}
            self.failed_values.clear()
        else:
            self.point = write_state.mark_failed(
                previous, plan.point, current, self.now, readable=True
            )
            self.failed_values.add(value)
            if previous is not None and previous.owes_safe_value:
                assert self.point.until == previous.until
        self.owes_safe_value = True
        self.gave_up = False

    def other_client_writes(self):
        if self.has_other_client:
            self.register.value = FOREIGN_VALUE

    def device_restarts(self):
        self.register.pending.clear()
        self.register.value = INITIAL
        self.restart = Restart.ASSUMED

    def gateway_restarts(self):
        if self.point is not None:
            self.point = SetPoint.from_message(json.loads(json.dumps(self.point.to_message())))
        self.now += self.rng.choice([0, 2, 30])
        self.checked_at = -math.inf
        self.restart = Restart.UNOBSERVED

    def gateway_fails_over(self):
        self.gateway_restarts()
        self.gateway = "g2" if self.gateway == "g1" else "g1"

    def tick(self):
        self.now += 1
        current = self.read()
        point = self.point
        elapsed_s = self.now - self.checked_at
        if point is None or not write_state.is_check_due(point, self.rule, self.now, elapsed_s):
            return
        self.checked_at = self.now
        step = write_state.check(
            point, self.rule, current, self.now, gateway=self.gateway, restart=self.restart
        )
        self.point = step.point
        if step.point.matches(current):
            self.restart = Restart.NONE
        if step.action is Action.GIVE_UP:
            self.gave_up = True
            if not point.reverted:
                assert current == FOREIGN_VALUE
                self.owes_safe_value = False
        elif step.action in {Action.REPEAT, Action.RESTORE}:
            assert step.point.value in {SAFE, *self.wanted_values}
            self.send(step.point.value)
        elif step.action is Action.REVERT:
            self.revert(current)
        elif self.rule.repeats and current != FOREIGN_VALUE:
            took_over = point.gateway != self.gateway and self.restart is Restart.UNOBSERVED
            if took_over and not (point.matches(current) or point.is_fallback(current)):
                return  # it may be a newer value from the other side of a partition
            assert self.point.phase(self.now) is not Phase.LEASED, "the watchdog wasn't fed"

    def revert(self, current):
        needed = write_state.needs_safe_write(self.point, self.rule, current, self.now)
        if not needed or self.send(SAFE) == "confirmed":
            assert [current, *(value for _, value in self.register.pending)][-1] == SAFE
            self.owes_safe_value = False
            self.point = write_state.mark_reverted(
                self.point, self.rule, current, self.now, read_back=needed
            )

    def wait(self):
        for _ in range(self.rng.choice([1, 4, 9, 12, 25])):
            self.tick()

    def run(self):
        weights = {
            self.client_writes: 8,
            self.tick: 6,
            self.wait: 4,
            self.other_client_writes: 1,
            self.device_restarts: 1,
            self.gateway_restarts: 1,
            self.gateway_fails_over: 1,
        }
        for event in self.rng.choices(list(weights), list(weights.values()), k=60):
            event()
            if self.owes_safe_value:
                assert self.point.phase(self.now) in {Phase.LEASED, Phase.EXPIRED}
        self.failure_rate = 0
        self.client_writes()
        for _ in range(100):
            self.tick()
        assert not self.owes_safe_value
        if not (self.gave_up or self.has_other_client):
            assert self.register.read(self.now) == SAFE


@pytest.mark.medium
@pytest.mark.parametrize("first_seed", range(0, 500, 100))
def test_seeded_sequences_follow_the_rules(first_seed):
    for seed in range(first_seed, first_seed + 100):
        try:
            Simulation(seed).run()
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.parametrize("seed", [7792, 8012, 9674])
def test_sequences_with_a_reset_after_a_failover_follow_the_rules(seed):
    Simulation(seed).run()


def leased(value, current=INITIAL, rule=LEASE):
    write = Write("inverter", "limit", value, "client", "g1")
    return write_state.plan_write(None, write, rule, current, START).point


def check(point, current, seconds, rule=LEASE, restart=Restart.NONE):
    return write_state.check(point, rule, current, START + seconds, gateway="g1", restart=restart)


def test_rounded_value_is_leased_until_another_client_changes_it():
    step = check(leased(1234), 1200, 10)
    assert step.adjustment is Adjustment.ROUNDED
    assert check(step.point, 1200, 20) == write_state.Step(step.point)
    assert check(step.point, 2000, 20).action is Action.GIVE_UP


def test_value_that_is_limited_after_it_was_applied_stays_leased():
    applied = check(leased(3000), 3000, 1).point
    step = check(applied, 2900, 10)
    assert step.adjustment is Adjustment.CHANGED
    assert step.point.phase(START + 10) is Phase.LEASED


@pytest.mark.parametrize(
    ("current", "restart"),
    [(INITIAL, Restart.NONE), (SAFE, Restart.NONE), (FOREIGN_VALUE, Restart.ASSUMED)],
)
def test_lease_outlasts_its_rewrites(current, restart):
    point = replace(check(leased(3000), 3000, 10).point, rewrites=write_state.MAX_REWRITES)
    step = check(point, current, 20, restart=restart)
    assert (step.point, step.action) == (point, Action.REFUSE)
    assert check(point, current, 60, restart=restart).action is Action.REVERT


@pytest.mark.parametrize("rule", [LEASE, replace(LEASE, repeats=True)])
@pytest.mark.parametrize("rewrites", [0, write_state.MAX_REWRITES])
def test_expired_lease_is_given_up_if_another_client_has_changed_the_value(rule, rewrites):
    point = replace(check(leased(3000), 3000, 10).point, rewrites=rewrites)
    step = check(point, FOREIGN_VALUE, 60, rule)
    assert (step.action, step.point.until) == (Action.GIVE_UP, 0)
    assert point.at < step.point.at < START + 2, "it must not replace a peer's later lease"


@pytest.mark.parametrize(
    ("changes", "current", "options"),
    [
        pytest.param({}, None, {}, id="failed read"),
        pytest.param({}, INITIAL, {}, id="previous value"),
        pytest.param({"rounded": 2000}, 2990, {}, id="closer rounding"),
        pytest.param({"settles_at": START + 75}, FOREIGN_VALUE, {}, id="settling"),
        pytest.param({"settles_at": START + 65}, FOREIGN_VALUE, {}, id="first read-back"),
        pytest.param({"gateway": "g2"}, FOREIGN_VALUE, {}, id="failover"),
        pytest.param({}, FOREIGN_VALUE, {"restart": Restart.ASSUMED}, id="outage"),
        pytest.param({}, FOREIGN_VALUE, {"restart": Restart.UNDECIDED}, id="possible outage"),
        pytest.param({}, FOREIGN_VALUE, {"restart": Restart.UNOBSERVED}, id="unobserved period"),
        pytest.param({}, FOREIGN_VALUE, {"rule": replace(LEASE, timer="seconds")}, id="timer"),
        pytest.param({}, FOREIGN_VALUE, {"rule": replace(LEASE, repeats=True)}, id="late feed"),
    ],
)
def test_expired_lease_is_reverted_if_the_reading_has_another_explanation(
    changes, current, options
):
    point = replace(check(leased(3000), 3000, 10).point, **changes)
    assert check(point, current, 70, **options).action is Action.REVERT


def test_safe_value_is_only_reported_as_a_reset_before_the_lease_expires():
    assert write_state.settle(leased(3000), SAFE, START + 59).adjustment is Adjustment.RESET
    step = check(leased(3000), SAFE, 60)
    assert (step.action, step.adjustment) == (Action.REVERT, None)


def test_safe_value_that_the_device_ignores_is_rewritten_a_limited_number_of_times():
    point = check(leased(3000), 3000, 10).point
    point = write_state.mark_reverted(point, LEASE, 3000, START + 60, read_back=True)
    for seconds in (70, 80, 90):
        step = check(point, 3000, seconds)
        assert step.action is Action.RESTORE
        point = step.point
    step = check(point, 3000, 100)
    assert (step.action, step.adjustment) == (Action.ABANDON, Adjustment.RESET)


def test_record_of_an_earlier_release_is_a_settled_lease():
    record = {
        "device": "inverter",
        "mapping": "limit",
        "value": 3000,
        "before": INITIAL,
        "safe": SAFE,
        "until": START + 60,
        "reverted": False,
        "writer": "client",
        "gateway": "g1",
        "day": 20833,
        "writes": 1,
        "at": START,
    }
    point = SetPoint.from_message(record)
    assert check(point, INITIAL, 1).action is Action.RESTORE
    assert check(point, 3000, 60).action is Action.REVERT
    assert point.to_message().items() >= record.items()
