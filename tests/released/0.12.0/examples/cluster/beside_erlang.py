# SPDX-License-Identifier: Apache-2.0
"""A Python node in an Erlang cluster: it joins, sends a request, monitors the server, and leaves.

The peer is an Erlang node with Partisan 5, configured with, for example:

    {partisan, [{name, 'n1@127.0.0.1'}, {listen_addrs, ["127.0.0.1:10200"]}]}

On it, `partisan_gen_server:start({local, doubler}, ...)` has started a server with these callbacks:

    handle_call(Number, _From, State) -> {reply, Number * 2, State}.
    handle_info(stop, State) -> {stop, normal, State}.

Without Erlang, run this example with `--serve` in another terminal, and a Python node acts as the
peer. Requires the `cluster` extra.

    python beside_erlang.py --serve
    python beside_erlang.py n1@127.0.0.1 127.0.0.1:10200
"""

from __future__ import annotations

import asyncio
import sys

from heliograph.partisan import Atom, Node


async def join(name: str, address: str) -> None:
    """Join a node's cluster, and call and monitor its server."""
    async with Node("py1@127.0.0.1") as node:
        await node.sync_join(name, address)
        print("members:", *(member.name for member in node.members()))

        print("21 doubled:", await node.request(name, "doubler", 21, timeout=5.0))

        monitor = node.monitor(name, "doubler")
        await node.send(name, "doubler", Atom("stop"), ack=True)
        print("doubler exited:", await monitor.down())

        await node.leave()


async def serve(address: str = "127.0.0.1:10200") -> None:
    """Act as the Erlang node."""
    async with Node("n1@127.0.0.1", listen=address) as node:
        doubler = node.register("doubler")
        print("listening at", *node.listen_addrs, flush=True)
        async for message in doubler:
            if message == "stop":
                break
            message.reply(message.message * 2)
        doubler.close()
        with node.changes() as changes:
            async for change in changes:
                if change.kind == "down":
                    break


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--serve"]:
            asyncio.run(serve())
        case ["--serve", address]:
            asyncio.run(serve(address))
        case [name, address]:
            asyncio.run(join(name, address))
        case _:
            sys.exit(__doc__)
