# SPDX-License-Identifier: Apache-2.0
"""The retry policy: its delays, its validation and the errors that it retries."""

from __future__ import annotations

import math
import pickle
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.modboss import (
    DeviceError,
    LinkClosedError,
    LinkLostError,
    OptionError,
    RetryPolicy,
    is_transient,
)
from heliograph.modboss.faults import exception_reply
from tests.support.seeds import global_random_untouched


class Busy(DeviceError):
    pass


def test_delays_grow_up_to_max_delay() -> None:
    policy = RetryPolicy(initial_delay=0.5, factor=3, max_delay=6, jitter=0)

    assert [policy.pause(attempt) for attempt in range(1, 6)] == [0.5, 1.5, 4.5, 6, 6]


def test_overflowing_delay_is_capped() -> None:
    policy = RetryPolicy(initial_delay=1, factor=10, max_delay=60, jitter=0)

    assert policy.pause(10_000) == 60


def test_jitter_does_not_use_the_global_generator() -> None:
    with global_random_untouched():
        assert len({RetryPolicy().pause(1) for _ in range(3)}) == 3


def test_pickled_policy_equals_its_original_and_has_independent_jitter() -> None:
    policy = RetryPolicy(attempts=5, retry_on=is_transient)
    pickled = pickle.dumps(policy)
    first, second = pickle.loads(pickled), pickle.loads(pickled)

    assert first == policy
    assert first.pause(1) != second.pause(1)


def test_jitter_shortens_the_delay() -> None:
    policy = RetryPolicy(initial_delay=1, jitter=0.5, random=lambda: 0.5)

    assert policy.pause(1) == 0.75
    assert RetryPolicy(initial_delay=0).pause(3) == 0


@pytest.mark.medium
@given(
    st.builds(
        RetryPolicy,
        initial_delay=st.floats(0, 100),
        factor=st.floats(1, 10),
        max_delay=st.floats(0, 100),
        jitter=st.floats(0, 1),
    ),
    st.integers(1, 2000),
)
def test_delay_is_between_zero_and_max_delay(policy: RetryPolicy, attempt: int) -> None:
    assert 0 <= policy.pause(attempt) <= policy.max_delay


def test_retry_on_accepts_classes_or_a_predicate() -> None:
    assert RetryPolicy().retries(DeviceError("any"))
    assert RetryPolicy(retry_on=Busy).retries(Busy())
    assert not RetryPolicy(retry_on=Busy).retries(DeviceError())
    assert RetryPolicy(retry_on=(Busy, DeviceError)).retries(DeviceError())
    assert not RetryPolicy(retry_on=()).retries(DeviceError())
    by_reason = RetryPolicy(retry_on=lambda error: error.reason == "busy")
    assert by_reason.retries(DeviceError("busy"))
    assert not by_reason.retries(DeviceError("broken"))


@pytest.mark.parametrize(
    "options",
    [
        {"attempts": 0},
        {"attempts": True},
        {"attempts": 2.0},
        {"initial_delay": -1},
        {"initial_delay": math.inf},
        {"max_delay": math.nan},
        {"max_delay": "5"},
        {"factor": 0.5},
        {"jitter": 1.5},
        {"jitter": True},
        {"retry_on": "timeout"},
        {"retry_on": ("timeout",)},
    ],
    ids=str,
)
def test_invalid_option_is_rejected_by_name(options: dict[str, Any]) -> None:
    with pytest.raises(OptionError, match=next(iter(options))):
        RetryPolicy(**options)


@pytest.mark.parametrize("code", [1, 2, 3, 4, 5, 7, 8, 9])
def test_permanent_exception_codes_are_not_transient(code: int) -> None:
    assert not is_transient(exception_reply(code, "x"))


@pytest.mark.parametrize("code", [6, 10, 11])
def test_busy_and_gateway_codes_are_transient(code: int) -> None:
    assert is_transient(exception_reply(code, "x"))


def test_lost_link_is_transient_but_closed_link_is_not() -> None:
    assert is_transient(LinkLostError("x"))
    assert not is_transient(LinkClosedError("x"))


@pytest.mark.parametrize(
    "retry_on", [[LinkLostError, LinkClosedError], LinkLostError | LinkClosedError], ids=str
)
def test_retry_on_accepts_a_list_or_union(retry_on: Any) -> None:
    policy = RetryPolicy(retry_on=retry_on)

    assert policy.retries(LinkLostError("x"))
    assert not policy.retries(DeviceError("x"))
