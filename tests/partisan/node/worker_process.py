# SPDX-License-Identifier: Apache-2.0
"""Controls nodes that run `worker.py` in separate processes, and verifies their message logs."""

from __future__ import annotations

import asyncio
import json
import sys
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.processes import REPOSITORY
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import async_wait_until

_PROCESS_TIMEOUT_S = 6 * WAIT_TIMEOUT_S
"""How long a worker may take to start, respond or exit while the others keep the CPU busy."""


@dataclass
class WorkerProcess:
    """A node in a separate process, which can be killed and started again.

    Attributes:
        name: The node's name.
        cluster_names: The names of all nodes, including this one.
        listen: The address on which the node listens.
        advertise: The address to which its peers connect.
        directory: The directory of its state file and message logs.
        command_prefix: A command that runs the interpreter, such as `ip netns exec NAME`.
        kill_count: How often the process was killed.
    """

    name: str
    cluster_names: list[str]
    listen: str
    advertise: str
    directory: Path
    command_prefix: tuple[str, ...] = ()
    kill_count: int = 0
    _process: asyncio.subprocess.Process | None = None

    async def start(self, join: WorkerProcess | None = None) -> None:
        """Start the process, and wait until its node runs and has joined `join`, if any."""
        options = {
            "name": self.name,
            "listen": self.listen,
            "advertise": self.advertise,
            "join": {} if join is None else {join.name: join.advertise},
            "peers": [name for name in self.cluster_names if name != self.name],
            "directory": str(self.directory),
        }
        self._process = await asyncio.create_subprocess_exec(
            *self.command_prefix,
            sys.executable,
            "-m",
            "tests.partisan.node.worker",
            json.dumps(options),
            cwd=REPOSITORY,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        assert await self._read_response() == {"ready": self.name}

    async def send_command(self, command: str) -> dict[str, Any]:
        """Send `status`, `pause` or `resume`, and return the worker's status."""
        self._process.stdin.write(f"{command}\n".encode())
        return await self._read_response()

    async def wait_for_peer_state(self, peer: WorkerProcess, state: str) -> None:
        """Wait until this node reports a member state, such as `up`, for `peer`."""

        async def has_state() -> bool:
            status = await self.send_command("status")
            return status["members"].get(peer.name) == state

        await async_wait_until(has_state, interval=0.05)

    async def kill(self) -> None:
        """Kill the process with SIGKILL, and wait for it to exit."""
        self._process.kill()
        await self._process.wait()
        self.kill_count += 1

    async def stop(self) -> None:
        """Shut the node down gracefully, if it is running."""
        if self._process is not None and self._process.returncode is None:
            self._process.stdin.close()
            await asyncio.wait_for(self._process.wait(), _PROCESS_TIMEOUT_S)

    async def _read_response(self) -> dict[str, Any]:
        line = await asyncio.wait_for(self._process.stdout.readline(), _PROCESS_TIMEOUT_S)
        assert line, f"{self.name} has exited"
        return json.loads(line)


async def pause_and_drain(workers: list[WorkerProcess], timeout_s: float) -> list[dict[str, Any]]:
    """Pause all senders, and wait until all nodes are up and all messages are acknowledged.

    Returns:
        The final status of each worker.
    """
    statuses = [await worker.send_command("pause") for worker in workers]

    def is_drained(worker: WorkerProcess, status: dict[str, Any]) -> bool:
        all_up = {**dict.fromkeys(worker.cluster_names, "up"), worker.name: "self"}
        return status["members"] == all_up and not status["unacknowledged"]

    async def all_drained() -> bool:
        statuses[:] = [await worker.send_command("status") for worker in workers]
        return all(map(is_drained, workers, statuses, strict=False))

    await async_wait_until(all_drained, timeout=timeout_s, interval=0.1, describe=lambda: statuses)
    return statuses


class _Message(NamedTuple):
    sender: str
    incarnation: str
    partition_key: int
    number: int


@dataclass
class DeliveryCounts:
    """What became of the messages that `send` accepted."""

    accepted: int = 0
    delivered: int = 0
    lost_with_sender: int = 0
    """Messages that were still queued when their sender was killed."""
    lost_with_receiver: int = 0
    """Messages that were acknowledged, but unread when their receiver was killed."""


def verify_delivery(directory: Path, killed_names: set[str]) -> DeliveryCounts:
    """Assert from the workers' logs that messages arrived in order, once, and without loss.

    Order and uniqueness hold for each incarnation of a receiver. Only a kill may lose messages.
    """
    counts = DeliveryCounts()
    received: dict[str, set[_Message]] = defaultdict(set)
    for path in sorted(directory.glob("*.received")):
        receiver = path.stem.rpartition(".")[0]
        last_numbers: dict[tuple[str, str, str], int] = {}
        for line in path.read_text("utf-8").splitlines():
            sender, incarnation, key, number = line.split(" ")
            message = _Message(sender, incarnation, int(key), int(number))
            last_number = last_numbers.get((sender, incarnation, key), -1)
            assert message.number != last_number, f"{receiver} received {line} twice"
            assert message.number > last_number, f"{receiver} received {line} after {last_number}"
            last_numbers[sender, incarnation, key] = message.number
            received[receiver].add(message)
            counts.delivered += 1

    # Incarnations are start times, so each sender's last log is that of its surviving process.
    accepted_logs = sorted(directory.glob("*.accepted"))
    last_incarnations = dict(path.stem.rsplit(".", 1) for path in accepted_logs)
    for path in accepted_logs:
        sender = path.stem.rpartition(".")[0]
        for line in path.read_text("utf-8").splitlines():
            receiver, incarnation, key, number = line.split(" ")
            message = _Message(sender, incarnation, int(key), int(number))
            counts.accepted += 1
            if message in received[receiver]:
                continue
            if incarnation != last_incarnations[sender]:
                counts.lost_with_sender += 1
            else:
                assert receiver in killed_names, f"{message} never arrived at {receiver}"
                counts.lost_with_receiver += 1
    return counts
