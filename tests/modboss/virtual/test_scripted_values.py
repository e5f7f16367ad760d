# SPDX-License-Identifier: Apache-2.0
"""The `ramp`, `sine` and `steps` scripts, and callables as scripts."""

from __future__ import annotations

import random
import time
from functools import partial

import pytest

from heliograph.modboss import EncodeError, Schema, holding_register
from heliograph.modboss.sample import Boiler
from heliograph.modboss.virtual import Script, VirtualDevice, ramp, sine, steps


def test_ramp_is_linear_and_holds_its_final_value() -> None:
    script = ramp(10.0, 20.0, 4)

    assert [script.at(now, 0) for now in (0, 1, 4, 99)] == [10.0, 12.5, 20.0, 20.0]


def test_ramp_can_repeat() -> None:
    script = ramp(0.0, 8.0, 4, repeat=True)

    assert [script.at(now, 0) for now in (0, 3, 4, 5)] == [0.0, 6.0, 0.0, 2.0]


def test_sine_oscillates_around_its_mean() -> None:
    script = sine(20.0, 5.0, 60)

    assert [round(script.at(now, 0), 9) for now in (0, 15, 30, 45)] == [20.0, 25.0, 20.0, 15.0]


def test_sine_is_shifted_by_its_phase() -> None:
    assert sine(0.0, 1.0, 60, phase=15).at(0, 0) == pytest.approx(1.0)


def test_steps_advance_with_each_read_and_hold_the_last_value() -> None:
    assert [steps("a", "b").at(0, reads) for reads in range(4)] == ["a", "b", "b", "b"]


def test_steps_can_cycle() -> None:
    assert [steps(1, 2, cycle=True).at(0, reads) for reads in range(4)] == [1, 2, 1, 2]


def test_callable_takes_the_elapsed_time_or_no_arguments() -> None:
    of_time, of_nothing = Script.of(lambda seconds: seconds * 2), Script.of(lambda: 7)

    assert of_time is not None
    assert of_nothing is not None
    assert (of_time.at(3, 0), of_nothing.at(3, 0)) == (6, 7)


@pytest.mark.parametrize("value", [3, "on", [1, 2], None, int])
def test_constant_is_not_a_script(value: object) -> None:
    assert Script.of(value) is None


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: ramp(0, 1, 0), "seconds 0 must be positive"),
        (lambda: ramp(0, 1, float("nan")), "seconds nan must be positive"),
        (lambda: sine(0, 1, -1), "period -1 must be positive"),
        (steps, "no values"),
    ],
)
def test_invalid_script_arguments_are_rejected(make: object, message: str) -> None:
    assert callable(make)
    with pytest.raises(ValueError, match=message):
        make()


def test_script_repr_shows_its_arguments() -> None:
    assert repr(ramp(0, 1, 2)) == "ramp(0, 1, 2)"
    assert repr(steps(1, 2)) == "steps(1, 2)"
    assert repr(sine(0, 1, 2)) == "sine(0, 1, 2)"


@pytest.mark.parametrize("function", [time.time, partial(random.uniform, a=1, b=2)], ids=range(2))
def test_callable_without_positional_parameters_gets_no_arguments(function: object) -> None:
    script = Script.of(function)

    assert script is not None
    assert script.at(0, 0) >= 1


def test_rejected_value_leaves_the_script_running() -> None:
    device = VirtualDevice(Boiler, {"setpoint": steps(20, 21)})
    with pytest.raises(EncodeError):
        device["setpoint"] = 1e9
    assert device["setpoint"] == 20


def test_rejected_raw_value_leaves_the_script_running() -> None:
    device = VirtualDevice(Boiler, {"setpoint": steps(20, 21)})
    with pytest.raises(ValueError, match="out of range"):
        device.set_raw("holding_register", 0, 70_000)
    assert device["setpoint"] == 20


def test_bit_follows_the_script_of_its_register() -> None:
    class Pump(Schema):
        status = holding_register(0, "uint16")
        alarm = holding_register(0, "uint16", bit=0, shared=True)

    assert VirtualDevice(Pump, {"status": steps(1, 0)})["alarm"] is True
