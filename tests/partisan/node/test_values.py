# SPDX-License-Identifier: Apache-2.0
"""Which Python values a message can hold, and what an Erlang node makes of them."""

from __future__ import annotations

import subprocess

from heliograph.partisan.wire import Atom, encode
from tests.support.cluster import cluster

ORDER = {
    "id": 17,
    "note": None,
    "customer": {"name": "Zoë", "vip": True, b"key": b"value"},
    "lines": ["tea", "", 1.5, ("a", b"a", Atom("a"), Atom("undefined"))],
}


def kinds(value):
    """Return a value with the type of each part: an atom equals its text."""
    if isinstance(value, dict):
        return {kinds(key): kinds(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(map(kinds, value))
    return type(value).__name__, value


def test_messages_arrive_as_they_were_sent(run):
    async def main():
        async with cluster("a", "b") as (a, b):
            inbox = b.register("orders")
            b.serve("shop", "echo", lambda value: [value])
            for ack in (False, True):
                await a.send(b.name, "orders", ORDER, ack=ack)
                assert kinds(await inbox.receive()) == kinds(ORDER)
            await a.send(b.name, "orders", "hello")
            assert kinds(await inbox.receive()) == ("str", "hello")
            assert kinds(await a.call(b.name, "shop", "echo", [ORDER])) == kinds([ORDER])

    run(main)


def test_an_erlang_node_gets_binaries_and_undefined(foreign_tool):
    # Erlang compares the message with the term that the guide promises.
    sent = encode(["Zoë", "", None, {"id": [None, "x"]}]).hex()
    program = (
        f'Sent = binary_to_term(binary:decode_hex(<<"{sent}">>)),'
        '[<<"Zoë"/utf8>>, <<>>, undefined, #{<<"id">> := [undefined, <<"x">>]}] = Sent, halt().'
    )
    command = [foreign_tool("erl", "erlang-ssl"), "-noshell", "-eval", program]
    subprocess.run(command, check=True, timeout=60)
