# SPDX-License-Identifier: Apache-2.0
"""A node that keeps sending numbered messages to its peers; `WorkerProcess` starts it.

Usage: `python -m tests.partisan.node.worker OPTIONS_AS_JSON`

Each accepted and each received message is appended to a log file, so that the record survives a
kill. The worker responds to each command on standard input (`status`, `pause` or `resume`) with its
status as JSON, and shuts down when standard input is closed.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import IO, Any

import uvloop

from heliograph.partisan import Channel, Inbox, Node, UnknownNodeError
from tests.support.cluster import FAST_TIMERS, MILLISECOND

PARTITION_KEY_COUNT = 4
SEND_INTERVAL_S = 0.01
JOIN_TIMEOUT_S = 100.0

PROTOCOL = replace(FAST_TIMERS, idle_timeout=400 * MILLISECOND, ping_attempts=4)
"""A silent peer is down after 1.2 s, which is shorter than the partitions that tests inject."""


class Worker:
    """One incarnation of the node."""

    def __init__(self, options: dict[str, Any]) -> None:
        self._options = options
        self._name = options["name"]
        self._directory = Path(options["directory"])
        self._incarnation = str(time.time_ns())
        self._may_send = asyncio.Event()
        self._may_send.set()
        self._received_log = self._open_log("received")
        self._accepted_log = self._open_log("accepted")

    async def run(self) -> None:
        """Run the node until standard input is closed."""
        node = Node(
            self._name,
            listen=self._options["listen"],
            advertise=self._options["advertise"],
            channels=[Channel("data", 2)],
            protocol=PROTOCOL,
            state=self._directory / f"{self._name}.state",
        )
        inbox = node.register("sink")
        async with node:
            tasks = [asyncio.create_task(self._receive_messages(inbox))]
            for name, address in self._options["join"].items():
                await node.join(name, address, timeout=JOIN_TIMEOUT_S)
            tasks += [
                asyncio.create_task(self._send_messages(node, peer))
                for peer in self._options["peers"]
            ]
            await self._serve_commands(node)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _open_log(self, suffix: str) -> IO[str]:
        """Open a line-buffered log, so that a kill loses no lines."""
        path = self._directory / f"{self._name}.{self._incarnation}.{suffix}"
        return path.open("a", buffering=1, encoding="utf-8")

    async def _receive_messages(self, inbox: Inbox) -> None:
        async for sender, incarnation, key, number in inbox:
            self._received_log.write(f"{sender.decode()} {incarnation.decode()} {key} {number}\n")

    async def _send_messages(self, node: Node, peer: str) -> None:
        number = 0
        while True:
            await self._may_send.wait()
            for key in range(PARTITION_KEY_COUNT):
                message = (self._name.encode(), self._incarnation.encode(), key, number)
                try:
                    await node.send(
                        peer, "sink", message, channel="data", partition_key=key, ack=True
                    )
                except UnknownNodeError:
                    continue  # the peer is not a member yet
                self._accepted_log.write(f"{peer} {self._incarnation} {key} {number}\n")
            number += 1
            await asyncio.sleep(SEND_INTERVAL_S)

    async def _serve_commands(self, node: Node) -> None:
        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        print(json.dumps({"ready": self._name}), flush=True)
        while command := (await reader.readline()).strip():
            if command == b"pause":
                self._may_send.clear()
            elif command == b"resume":
                self._may_send.set()
            streams = list(node._core.delivery.streams())
            status = {
                "members": {member.name: member.state for member in node.members()},
                "unacknowledged": sum(len(stream) for stream in streams),
                "retransmitted": sum(stream.retransmitted for stream in streams),
            }
            print(json.dumps(status), flush=True)


if __name__ == "__main__":
    uvloop.run(Worker(json.loads(sys.argv[1])).run())
