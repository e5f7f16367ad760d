# SPDX-License-Identifier: Apache-2.0
"""What a node tells others of where it listens. `node/test_two_hosts.py` has real hosts."""

from __future__ import annotations

import asyncio
import socket
from typing import Any

import pytest

from heliograph.partisan import JoinError, ListenError, Node, own_addresses
from heliograph.partisan.own_addresses import advertised_addresses
from heliograph.partisan.wire import ListenAddr

HERE = ListenAddr("127.0.0.1", 10200)
EVERYWHERE = ListenAddr("0.0.0.0", 10200)


def told(*advertise: str, listening: ListenAddr = HERE) -> list[str]:
    return [*map(str, asyncio.run(advertised_addresses("a@127.0.0.1", advertise, [listening])))]


def test_specific_address_is_advertised_unchanged() -> None:
    assert told() == ["127.0.0.1:10200"]
    assert told("127.0.0.2:1", "127.0.0.2:1") == ["127.0.0.2:1"]


def test_of_a_host_with_both_the_kind_of_address_is_told_that_the_node_listens_at(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def found(*_: object, **__: object) -> list[Any]:
        return [(0, 0, 0, "", (each, 0)) for each in ("::1", "127.0.0.1", "fe80::1%eth0")]

    monkeypatch.setattr("heliograph.partisan.addresses.addresses", found)

    assert told("both:1") == ["127.0.0.1:1"]
    assert told("both:1", listening=ListenAddr("::1", 10200)) == ["[::1]:1"]


def test_an_unknown_host_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    async def unknown(*_: object, **__: object) -> None:
        raise socket.gaierror(-2, "Name or service not known")

    monkeypatch.setattr("heliograph.partisan.addresses.addresses", unknown)

    with pytest.raises(ListenError, match="cannot advertise orders:1: unknown host"):
        told("orders:1")


def test_a_machine_without_an_address_for_others_says_so(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(
        own_addresses, "_interface_addresses", lambda _: ["127.0.0.1", "169.254.0.1"]
    )
    monkeypatch.setattr(socket, "gethostname", lambda: "localhost")

    assert told(listening=EVERYWHERE) == ["127.0.0.1:10200"]
    assert "nodes on other machines need advertise=" in caplog.text


def test_addresses_with_a_zone_are_refused_with_the_reason() -> None:
    with pytest.raises(ListenError, match=r"fe80::1\]:10200: a link-local IPv6"):
        told(listening=ListenAddr("fe80::1", 10200))

    async def join() -> None:
        async with Node("a@127.0.0.1") as node:
            await node.join("b@h", "[fe80::1%lo]:10200")

    with pytest.raises(JoinError, match="a link-local IPv6 address needs a zone"):
        asyncio.run(join())
