# SPDX-License-Identifier: Apache-2.0
"""What tests of links share."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme

from heliograph.modboss.links.exchange import Exchange
from heliograph.modboss.virtual import Silence, VirtualDevice, server_connections

# On a busy machine a request may take longer than the ten seconds that users wait for one.
for wait in (VirtualDevice.wait_for_requests, VirtualDevice.await_requests):
    (wait.__kwdefaults__ or {})["timeout"] = 120.0


@pytest.fixture
def quiet_pymodbus() -> Iterator[None]:
    """Keep pymodbus from logging what a test is about."""
    logger = logging.getLogger("pymodbus")
    before = logger.level
    logger.setLevel(logging.CRITICAL)
    yield
    logger.setLevel(before)


@pytest.fixture
def quick_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a request time out as soon as a device in the same loop has swallowed it.

    So a test can have a long time-out, which no other request misses on a busy machine.
    """
    waiting: list[Exchange] = []
    send, carry_out = Exchange._send, server_connections._ClientConnection._execute_on_device

    def noted(self: Exchange, frame: bytes) -> None:
        waiting[:] = [self]
        send(self, frame)

    def carried_out(self: Any, *args: Any) -> Any:
        response, faults = carry_out(self, *args)
        if any(isinstance(each, Silence) for each in faults):
            waiting.pop()._expire()
        return response, faults

    monkeypatch.setattr(Exchange, "_send", noted)
    monkeypatch.setattr(server_connections._ClientConnection, "_execute_on_device", carried_out)


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    folder = tmp_path_factory.mktemp("certificates")
    authority = trustme.CA()
    server, client = authority.issue_cert("plc.example"), authority.issue_cert("us@example.org")
    paths = {name: folder / f"{name}.pem" for name in ("ca", "server", "client", "key")}
    authority.cert_pem.write_to_path(paths["ca"])
    server.private_key_and_cert_chain_pem.write_to_path(paths["server"])
    client.cert_chain_pems[0].write_to_path(paths["client"])
    client.private_key_pem.write_to_path(paths["key"])
    return paths
