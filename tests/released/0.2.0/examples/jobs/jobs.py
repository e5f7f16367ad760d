# SPDX-License-Identifier: Apache-2.0
"""A job queue: a dispatcher assigns jobs to workers, which may join and leave at any time.

In three terminals:

    seq 1000 | python jobs.py dispatcher 127.0.0.1:7000
    python jobs.py worker w1 127.0.0.1:7000
    python jobs.py worker w2 127.0.0.1:7000

Each line of the dispatcher's input is a job. For each result, it prints the job's number, the
worker and the result. After Ctrl-C, a worker finishes its jobs and leaves. The jobs of a killed
worker are reassigned, so each job runs at least once. A duplicate result is marked with `again`.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from collections import Counter, deque
from typing import TYPE_CHECKING

from heliograph.partisan import Atom, Node

if TYPE_CHECKING:
    from heliograph.partisan import Change

DISPATCHER = "dispatcher@127.0.0.1"
JOB, RESULT, DOWN, END = (Atom(word) for word in ("job", "result", "down", "end"))
MAX_JOBS_PER_WORKER = 4
JOB_TIMEOUT_S = 30.0  # after this time, a job without a result is reassigned


class Dispatcher:
    """Tracks each job until it has a result. All inputs arrive through one inbox."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.inbox = node.register("dispatcher")
        self.jobs: dict[int, bytes] = {}  # those without a result
        self.waiting: deque[int] = deque()
        self.given: dict[int, tuple[str, float]] = {}  # job -> worker and time
        self.count = 0
        self.ended = False

    async def run(self) -> None:
        """Assign jobs until all are done."""
        with self.node.on_down(None, self.lost):
            while self.jobs or not self.ended:
                await self.give()
                try:
                    self.take(await self.inbox.receive(timeout=1.0))
                except TimeoutError:
                    self.take_back()

    async def give(self) -> None:
        """Assign queued jobs to the least loaded workers."""
        workers = [each.name for each in self.node.members() if each.state == "up"]
        busy = Counter(worker for worker, _ in self.given.values())
        while self.waiting and workers:
            worker = min(workers, key=busy.__getitem__)
            if busy[worker] >= MAX_JOBS_PER_WORKER:
                return
            number = self.waiting.popleft()
            if number in self.jobs:
                busy[worker] += 1
                self.given[number] = worker, time.monotonic()
                await self.node.send(worker, "jobs", (number, self.jobs[number]), ack=True)

    def take(self, message: object) -> None:
        """Handle a new job, a result, or the loss of a worker."""
        match message:
            case ("job", bytes(text)):
                self.jobs[self.count] = text
                self.waiting.append(self.count)
                self.count += 1
            case ("result", int(number), bytes(worker), bytes(text)):
                again = b"" if self.jobs.pop(number, None) else b" again"
                self.given.pop(number, None)
                print(number, worker.decode(), (text + again).decode(), flush=True)
            case ("down", str(worker)):
                self.take_back(worker)
            case ("end",):
                self.ended = True

    def take_back(self, gone: str | None = None) -> None:
        """Requeue the jobs of a lost worker, and those that have timed out."""
        late = time.monotonic() - JOB_TIMEOUT_S
        for number, (worker, since) in [*self.given.items()]:
            if worker == gone or since < late:
                del self.given[number]
                self.waiting.append(number)

    def lost(self, change: Change) -> None:
        """Notify the dispatcher that a worker has left or was killed."""
        self.node.try_send(self.node.name, "dispatcher", (DOWN, Atom(change.node)))


async def dispatch(address: str) -> None:
    """Read jobs, and print their results."""
    async with Node(DISPATCHER, listen=address) as node:
        running = asyncio.create_task(Dispatcher(node).run())
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            await node.send(node.name, "dispatcher", (JOB, line.strip()))
        await node.send(node.name, "dispatcher", (END,))
        await running


async def work(name: str, address: str) -> None:
    """Do jobs until interrupted."""
    node = Node(f"{name}@127.0.0.1")
    jobs = node.register("jobs")  # register before the node starts, so that no job is missed
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, jobs.close)
    async with node:
        await node.join(DISPATCHER, address, deadline=60)
        async for number, text in jobs:  # ends when the inbox is closed and empty
            await asyncio.sleep(0.01)  # the actual work goes here
            result = (RESULT, number, name.encode(), str(int(text) ** 2).encode())
            await node.send(DISPATCHER, "dispatcher", result, ack=True)
        await node.leave()  # waits until the results are acknowledged


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["dispatcher", address]:
            asyncio.run(dispatch(address))
        case ["worker", name, address]:
            asyncio.run(work(name, address))
        case _:
            sys.exit(__doc__)
