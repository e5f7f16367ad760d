# SPDX-License-Identifier: Apache-2.0
"""The pytest plugin with the `modbus_server` fixture; see `heliograph.modboss.pytest_plugin`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from types import LazyImportType
from typing import Any

import pytest

lazy from heliograph.modboss.pytest_plugin import ServeModbus
lazy from heliograph.modboss.virtual import VirtualDevice, VirtualServer


@pytest.fixture
def modbus_server() -> Iterator[ServeModbus]:
    """Serve virtual Modbus devices until the test ends. Each call starts a server in a thread.

    The test fails if one of the devices' scripts raised an exception.
    """
    servers: list[VirtualServer] = []
    with ExitStack() as stack:

        def serve(what: Any, *more: Any, **options: Any) -> VirtualServer:
            devices = (
                (what, *more) if isinstance(what, VirtualDevice) else (VirtualDevice(what, *more),)
            )
            server = stack.enter_context(VirtualServer(*devices, **options))
            servers.append(server)
            return server

        yield serve
    failures = [
        f"{device!r}: {failure!r}"
        for server in servers
        for device in server.devices
        for failure in device.failures
    ]
    if failures:
        pytest.fail("scripts failed:\n" + "\n".join(failures), pytrace=False)


def __dir__() -> list[str]:
    """Hide the lazy imports from pytest, which would load them by reading every attribute."""
    return [name for name, value in globals().items() if not isinstance(value, LazyImportType)]
