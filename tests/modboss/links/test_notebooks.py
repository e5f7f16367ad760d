# SPDX-License-Identifier: Apache-2.0
"""The synchronous API works in a notebook, whose kernel runs each cell inside an event loop."""

from __future__ import annotations

import asyncio
import sys
from types import ModuleType

import pytest

from heliograph.modboss import AsyncDevice, Device, Link, Schema, holding_register
from heliograph.modboss._links import loop_thread
from tests.support.modbus import scripted_server


class Gauge(Schema):
    level = holding_register(7, "uint16")


@pytest.fixture(autouse=True, params=["ipykernel", "marimo"])
def kernel(request, monkeypatch):
    monkeypatch.setitem(sys.modules, request.param, ModuleType(request.param))


@pytest.fixture
def transport():
    with scripted_server() as server:
        yield server.transport


def test_device_and_link_work_in_a_cell(transport):
    async def cell():
        with Device(Gauge, transport) as device:
            assert device.read("level") == 7
        with Link(transport) as link:
            assert Device(Gauge, link).read("level") == 7
        assert not link.connected

    asyncio.run(cell())


def test_device_raises_on_the_loop_that_performs_its_io(transport):
    """Event handlers run there, and would deadlock."""

    async def handler(device):
        device.read("level")

    with Device(Gauge, transport) as device, pytest.raises(RuntimeError, match="would block"):
        loop_thread.run(handler(device))


def test_device_rejects_a_link_that_the_kernels_loop_uses(transport):
    async def cell():
        async with Link(transport) as link:
            assert await AsyncDevice(Gauge, link).read("level") == 7
            with pytest.raises(RuntimeError, match="another event loop"):
                Device(Gauge, link).read("level")

    asyncio.run(cell())
