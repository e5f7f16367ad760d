# SPDX-License-Identifier: Apache-2.0
"""Which requests a fault injection rule matches."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from heliograph.modboss._object_types import ObjectType
from heliograph.modboss.virtual import (
    Corrupt,
    Cut,
    Delay,
    InjectedFault,
    Refuse,
    Silence,
    WrongCount,
    WrongUnit,
)
from heliograph.modboss.virtual._injected_faults import FaultPlan

REFUSE = (Refuse(2),)


def meet(
    plan: FaultPlan,
    address: int = 0,
    count: int = 1,
    *,
    object_type: ObjectType = "holding_register",
    writes: bool = False,
) -> tuple[InjectedFault, ...]:
    return plan.meet(object_type, address, count, writes=writes)


def test_empty_plan_injects_nothing() -> None:
    assert meet(FaultPlan()) == ()


def test_rule_without_filters_matches_every_request() -> None:
    plan = FaultPlan()
    plan.inject(Refuse(2))

    assert [meet(plan), meet(plan, 7, writes=True), meet(plan, object_type="coil")] == [REFUSE] * 3


def test_faults_of_one_rule_are_injected_together() -> None:
    plan = FaultPlan()
    plan.inject(Delay(1), Refuse(6))

    assert meet(plan) == (Delay(1), Refuse(6))


def test_calls_selects_requests_by_position() -> None:
    plan = FaultPlan()
    plan.inject(Refuse(2), calls=[1, 3])

    assert [meet(plan) for _ in range(4)] == [REFUSE, (), REFUSE, ()]


def test_calls_may_be_a_range_or_one_number() -> None:
    plan = FaultPlan()
    plan.inject(Refuse(2), calls=range(2, 4))
    other = FaultPlan()
    other.inject(Refuse(2), calls=2)

    assert [bool(meet(plan)) for _ in range(4)] == [False, True, True, False]
    assert [bool(meet(other)) for _ in range(3)] == [False, True, False]


def test_calls_are_counted_among_those_that_match() -> None:
    plan = FaultPlan()
    plan.inject(Refuse(2), object_type="coil", calls=2)

    injected = [
        meet(plan, object_type=object_type) for object_type in ("coil", "holding_register", "coil")
    ]
    assert injected == [(), (), REFUSE]


def test_times_limits_how_often_a_rule_fires() -> None:
    plan = FaultPlan()
    rule = plan.inject(Refuse(2), times=2)

    assert [bool(meet(plan)) for _ in range(3)] == [True, True, False]
    assert (rule.fired, rule.active, plan.rules) == (2, False, ())


def test_only_write_skips_reads() -> None:
    plan = FaultPlan()
    plan.inject(Refuse(2), only="write")

    assert (meet(plan), meet(plan, writes=True)) == ((), REFUSE)


@pytest.mark.parametrize(
    ("addresses", "hit", "missed"),
    [
        (100, [(100, 1), (99, 2), (90, 20)], [(99, 1), (101, 5)]),
        (range(100, 103), [(102, 1), (98, 3)], [(103, 1), (98, 2)]),
        ([100, 200], [(200, 1), (100, 1)], [(150, 50), (101, 99)]),
        (range(100, 110, 5), [(105, 1)], [(101, 4)]),
    ],
)
def test_addresses_matches_overlapping_requests(
    addresses: Any, hit: list[tuple[int, int]], missed: list[tuple[int, int]]
) -> None:
    plan = FaultPlan()
    plan.inject(Refuse(2), addresses=addresses)

    assert [meet(plan, *request) for request in hit] == [REFUSE] * len(hit)
    assert [meet(plan, *request) for request in missed] == [()] * len(missed)


def test_count_matches_requests_by_size() -> None:
    plan = FaultPlan()
    plan.inject(Refuse(3), count=range(11, 126))
    plan.inject(Refuse(4), count=2)

    assert [meet(plan, 0, count) for count in (1, 2, 10, 11)] == [
        (),
        (Refuse(4),),
        (),
        (Refuse(3),),
    ]


def test_first_rule_wins_and_all_rules_count_the_request() -> None:
    plan = FaultPlan()
    first = plan.inject(Refuse(2), times=1)
    second = plan.inject(Silence(), calls=2)

    assert [meet(plan), meet(plan), meet(plan)] == [REFUSE, (Silence(),), ()]
    assert (first.fired, second.fired, second.matched) == (1, 1, 3)
    assert repr(second) == "<Rule Silence(skip_execution=False): fired 1 of 3>"


def test_rule_is_removed_by_exit_lift_and_clear() -> None:
    plan = FaultPlan()
    with plan.inject(Refuse(2)):
        assert meet(plan) == REFUSE
    assert meet(plan) == ()
    rule = plan.inject(Refuse(2))
    rule.lift()
    assert meet(plan) == ()
    plan.inject(Refuse(2))
    plan.clear()
    assert (meet(plan), plan.rules) == ((), ())


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: Refuse(0), "Refuse: code 0 is out of range"),
        (lambda: Refuse(True), "Refuse: code True"),
        (lambda: Delay(-1), "Delay: seconds -1"),
        (lambda: Delay(float("nan")), "Delay: seconds nan"),
        (lambda: WrongUnit(256), "WrongUnit: unit 256"),
        (lambda: WrongCount(-1), "WrongCount: count -1"),
        (lambda: Cut(-1), "Cut: keep -1"),
        (lambda: FaultPlan().inject(Cut(), object_type="holding"), "object_type='holding'"),  # type: ignore[arg-type]  # the mistake
        (lambda: FaultPlan().inject(), "no fault"),
        (lambda: FaultPlan().inject(Corrupt(), times=0), "inject: times 0"),
        (lambda: FaultPlan().inject(Corrupt(), only="reads"), "only='reads' is invalid"),  # type: ignore[arg-type]  # the mistake
    ],
)
def test_invalid_fault_arguments_are_rejected(make: Callable[[], object], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        make()


def test_only_faults_can_be_injected() -> None:
    with pytest.raises(TypeError, match="'silence' is not a fault"):
        FaultPlan().inject("silence")  # type: ignore[arg-type]  # the mistake
