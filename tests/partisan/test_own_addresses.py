# SPDX-License-Identifier: Apache-2.0
"""The addresses that a node advertises. `node/test_two_hosts.py` uses real hosts."""

from __future__ import annotations

import asyncio
import socket
from typing import Any

import pytest

from heliograph.partisan import JoinError, ListenError, Node
from heliograph.partisan import _own_addresses as own_addresses
from heliograph.partisan._own_addresses import advertised_addresses
from heliograph.partisan.wire import ListenAddr

LOOPBACK = ListenAddr("127.0.0.1", 10200)
WILDCARD = ListenAddr("0.0.0.0", 10200)


def advertised(*advertise: str, listening: ListenAddr = LOOPBACK) -> list[str]:
    return [*map(str, asyncio.run(advertised_addresses("a@127.0.0.1", advertise, [listening])))]


def test_specific_address_is_advertised_unchanged() -> None:
    assert advertised() == ["127.0.0.1:10200"]
    assert advertised("127.0.0.2:1", "127.0.0.2:1") == ["127.0.0.2:1"]


def test_dual_stack_host_is_advertised_in_the_listeners_address_family(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def resolve(*_: object, **__: object) -> list[Any]:
        return [(0, 0, 0, "", (ip, 0)) for ip in ("::1", "127.0.0.1", "fe80::1%eth0")]

    monkeypatch.setattr("heliograph.partisan._addresses.addresses", resolve)

    assert advertised("both:1") == ["127.0.0.1:1"]
    assert advertised("both:1", listening=ListenAddr("::1", 10200)) == ["[::1]:1"]


def test_unknown_host_is_named_in_the_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async def unknown(*_: object, **__: object) -> None:
        raise socket.gaierror(-2, "Name or service not known")

    monkeypatch.setattr("heliograph.partisan._addresses.addresses", unknown)

    with pytest.raises(ListenError, match="cannot advertise orders:1: unknown host"):
        advertised("orders:1")


def test_missing_external_address_logs_a_warning(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(
        own_addresses, "_interface_addresses", lambda _: ["127.0.0.1", "169.254.0.1"]
    )
    monkeypatch.setattr(socket, "gethostname", lambda: "localhost")

    assert advertised(listening=WILDCARD) == ["127.0.0.1:10200"]
    assert "nodes on other machines need advertise=" in caplog.text


def test_link_local_ipv6_address_is_rejected() -> None:
    with pytest.raises(ListenError, match=r"fe80::1\]:10200: a link-local IPv6"):
        advertised(listening=ListenAddr("fe80::1", 10200))

    async def join() -> None:
        async with Node("a@127.0.0.1") as node:
            await node.join("b@h", "[fe80::1%lo]:10200")

    with pytest.raises(JoinError, match="a link-local IPv6 address needs a zone"):
        asyncio.run(join())
