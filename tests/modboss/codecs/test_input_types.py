# SPDX-License-Identifier: Apache-2.0
"""Codecs accept NumPy's scalars, and booleans accept 0 and 1."""

import enum
import sys

import numpy
import pytest

from heliograph.modboss import BadValueError, Device, EncodeError, Schema, coil, holding_register
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from tests.support.processes import run_process


class Supply(Schema):
    relay = coil(0, "boolean", mode="rw")
    output = holding_register(0, "boolean", mode="rw")
    fan = holding_register(1, "boolean", bit=3, mode="rw")
    voltage = holding_register(2, "uint16", scale=0.01, mode="rw")
    current = holding_register(3, "uint16", scale=0.1, maximum=0.1, mode="rw")
    power = holding_register(4, "float32", mode="rw")
    count = holding_register(6, "uint16", mode="rw")
    energy = holding_register(7, "uint32", scale=0.5, mode="rw")


class Switch(enum.IntEnum):
    OFF = 1


@pytest.fixture
def supply():
    with VirtualServer(VirtualDevice(Supply)) as server, Device(Supply, server.transport) as device:
        yield device


@pytest.mark.parametrize("name", ["relay", "output", "fan"])
@pytest.mark.parametrize("kind", [bool, int, numpy.bool_, numpy.int64], ids=repr)
def test_boolean_accepts_zero_and_one(supply, name, kind):
    for state in (True, False):
        supply.write({name: kind(state)}, verify=True)
        assert supply.read(name) is state


@pytest.mark.parametrize(
    "value",
    [2, -1, 1.0, "1", None, [1], Switch.OFF, numpy.float32(1), numpy.array([True])],
    ids=repr,
)
def test_boolean_rejects_other_values(value):
    with pytest.raises(BadValueError):
        Supply.mappings["relay"].encode(value)


@pytest.mark.parametrize(("name", "value"), [("voltage", 4.35), ("current", 0.1), ("power", 1.5)])
@pytest.mark.parametrize("kind", [numpy.float16, numpy.float32, numpy.float64, numpy.longdouble])
def test_numpy_float_is_encoded_as_its_shortest_decimal_form(name, value, kind):
    mapping = Supply.mappings[name]
    assert mapping.encode(kind(str(value))) == mapping.encode(value)


@pytest.mark.parametrize("value", [numpy.float16(4112), numpy.float32(2**30)], ids=repr)
def test_whole_numpy_float_is_encoded_exactly(value):
    mapping = Supply.mappings["energy"]
    assert mapping.encode(value) == mapping.encode(int(value))


@pytest.mark.parametrize(
    ("name", "value", "code"),
    [
        ("power", numpy.float32("nan"), "not_finite"),
        ("voltage", numpy.float32("inf"), "not_finite"),
        ("current", numpy.float32(0.2), "out_of_range"),
        ("count", numpy.float32(3), "not_an_integer"),
        ("voltage", numpy.True_, "not_a_number"),
    ],
)
def test_numpy_scalar_is_rejected_like_a_builtin_one(name, value, code):
    for scalar in (value, value.item()):
        with pytest.raises(EncodeError) as raised:
            Supply.mappings[name].encode(scalar)
        assert raised.value.code == code


@pytest.mark.thorough
def test_codecs_do_not_import_numpy():
    program = "import sys, heliograph.modboss.codecs; print('numpy' in sys.modules)"
    assert run_process(sys.executable, "-c", program).stdout.strip() == "False"
