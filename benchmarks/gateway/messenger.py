# SPDX-License-Identifier: Apache-2.0
"""A cluster node that sends numbered messages, so that the soak test can detect message loss.

Usage: `python -m benchmarks.gateway.messenger FILE NAME LISTEN SEEDS`, where `SEEDS` is a JSON
object that maps node names to addresses.

The node uses the same settings as a gateway's node. It sends messages with `ack=True` to every
peer, and logs each message that it sends or receives to `FILE`. It stops sending when it reads a
line from standard input, and exits when standard input is closed.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from contextlib import suppress

from heliograph.apps.gateway import Cluster
from heliograph.apps.gateway._cluster.peers import make_node
from heliograph.partisan import JoinError, Node, NotConnectedError, UnknownNodeError

INBOX = "soak_messenger"
# Send rate per peer.
MESSAGES_PER_S = 20


class Messenger:
    """Sends and receives messages, and logs them unbuffered so that the log survives SIGKILL."""

    def __init__(self, file: str, node: Node) -> None:
        self._node = node
        self._run = os.environ["SOAK_RUN"]
        self._file = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self._inbox = node.register(INBOX)
        self._sequence_numbers: dict[str, int] = {}
        self._stop = asyncio.Event()

    def _record(self, *fields: object) -> None:
        os.write(self._file, (json.dumps([time.monotonic(), *fields]) + "\n").encode())

    async def receive(self) -> None:
        """Log every incoming message."""
        async for data in self._inbox:
            source, run, number = json.loads(data)
            self._record("received", source, run, number)

    async def join(self, name: str, address: str) -> None:
        """Keep joining a peer, so that the connection is restored after the peer restarts."""
        while True:
            with suppress(JoinError):
                await self._node.join(name, address, timeout=2.0)
            await asyncio.sleep(1.0)

    async def send(self, to: str) -> None:
        """Send consecutively numbered messages to a peer until stopped."""
        number = 0
        while not self._stop.is_set():
            await asyncio.sleep(1 / MESSAGES_PER_S)
            # Delivery is only guaranteed to members, and a join in progress may still fail.
            if all(member.name != to for member in self._node.members()):
                continue
            data = json.dumps([self._node.name, self._run, number]).encode()
            with suppress(NotConnectedError, UnknownNodeError):
                if self._node.try_send(to, INBOX, data, ack=True):
                    self._record("sent", to, number)
                    number += 1

    async def wait(self) -> None:
        """Stop the senders at the first line of standard input, and return at end of file."""
        loop = asyncio.get_running_loop()
        await loop.run_in_executor(None, sys.stdin.readline)
        self._stop.set()
        await loop.run_in_executor(None, sys.stdin.read)


async def main(file: str, name: str, listen: str, seeds: dict[str, str]) -> None:
    """Run the node until standard input is closed."""
    node = make_node(Cluster(name, listen))
    messenger = Messenger(file, node)
    others = {each: at for each, at in seeds.items() if each != name}
    async with node:
        tasks = [asyncio.create_task(messenger.receive())]
        for each, address in others.items():
            tasks.append(asyncio.create_task(messenger.join(each, address)))
            tasks.append(asyncio.create_task(messenger.send(each)))
        waiting = asyncio.create_task(messenger.wait())
        done, _ = await asyncio.wait([waiting, *tasks], return_when=asyncio.FIRST_COMPLETED)
        while waiting not in done:
            for task in done:
                task.result()  # propagate failures; senders return normally when stopped
                tasks.remove(task)
            done, _ = await asyncio.wait([waiting, *tasks], return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3], json.loads(sys.argv[4])))
