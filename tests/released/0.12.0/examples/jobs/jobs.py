# SPDX-License-Identifier: Apache-2.0
"""A job queue: a dispatcher assigns jobs to workers, which may join and leave at any time.

Requires the `cluster` extra. In three terminals:

    seq 1000 | python jobs.py dispatcher 127.0.0.1:7000
    python jobs.py worker w1 127.0.0.1:7000
    python jobs.py worker w2 127.0.0.1:7000

Each line of the dispatcher's input is a job: a number to square. For each result, the dispatcher
prints the job's ID, the worker and the result. After Ctrl-C, a worker finishes its jobs and leaves.
The jobs of a killed worker are reassigned, so each job runs at least once. A duplicate result is
marked with `again`.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import sys
import time
from collections import Counter, deque
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from heliograph.partisan import Atom, Node

if TYPE_CHECKING:
    from heliograph.partisan import Change, Inbox

DISPATCHER = "dispatcher@127.0.0.1"
JOB = Atom("job")
RESULT = Atom("result")
DOWN = Atom("down")
END = Atom("end")
MAX_JOBS_PER_WORKER = 4
JOB_TIMEOUT_S = 30.0  # after this time, a job without a result is reassigned
STOP_TIMEOUT_S = 4.0  # how long an interrupted worker may take to finish its jobs

log = logging.getLogger("jobs")


class Assignment(NamedTuple):
    """The worker that is running a job, and the time by which its result is due."""

    worker: str
    deadline: float


class Dispatcher:
    """Tracks each job until it has a result. All inputs arrive through one inbox."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.inbox = node.register("dispatcher")
        self.unfinished: dict[int, bytes] = {}
        self.queue: deque[int] = deque()
        self.assignments: dict[int, Assignment] = {}
        self.next_job_id = 0
        self.input_closed = False

    async def run(self) -> None:
        """Assign jobs until all are done."""
        with self.node.on_down(None, self.report_lost_worker):
            while self.unfinished or not self.input_closed:
                self.requeue_jobs()
                await self.assign_jobs()
                with suppress(TimeoutError):
                    self.handle(await self.inbox.receive(timeout=1.0))

    async def assign_jobs(self) -> None:
        """Assign queued jobs to the least loaded workers."""
        workers = [member.name for member in self.node.members() if member.state == "up"]
        load = Counter(assignment.worker for assignment in self.assignments.values())
        while self.queue and workers:
            worker = min(workers, key=lambda name: load[name])
            if load[worker] >= MAX_JOBS_PER_WORKER:
                return
            job_id = self.queue.popleft()
            if job_id in self.unfinished:  # a requeued job's first result may have arrived since
                load[worker] += 1
                self.assignments[job_id] = Assignment(worker, time.monotonic() + JOB_TIMEOUT_S)
                await self.node.send(worker, "jobs", (job_id, self.unfinished[job_id]), ack=True)

    def handle(self, message: object) -> None:
        """Handle a new job, a result, the loss of a worker, or the end of the input."""
        match message:
            case ("job", bytes(line)):
                self.unfinished[self.next_job_id] = line
                self.queue.append(self.next_job_id)
                self.next_job_id += 1
            case ("result", int(job_id), str(worker), str(result)):
                if job_id not in self.unfinished:
                    result += " again"
                self.unfinished.pop(job_id, None)
                self.assignments.pop(job_id, None)
                print(job_id, worker, result, flush=True)
            case ("down", str(worker)):
                self.requeue_jobs(lost_worker=worker)
            case ("end",):
                self.input_closed = True

    def requeue_jobs(self, lost_worker: str | None = None) -> None:
        """Requeue the jobs that have timed out, and those of a lost worker."""
        now = time.monotonic()
        for job_id, assignment in list(self.assignments.items()):
            if assignment.worker == lost_worker or assignment.deadline < now:
                del self.assignments[job_id]
                self.queue.append(job_id)

    def report_lost_worker(self, change: Change) -> None:
        """Notify the dispatcher that a worker has left or was killed."""
        self.node.try_send(self.node.name, "dispatcher", (DOWN, change.node))


async def run_dispatcher(address: str) -> None:
    """Read jobs, and print their results."""
    async with Node(DISPATCHER, listen=address) as node:
        dispatcher = asyncio.create_task(Dispatcher(node).run())
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            await node.send(node.name, "dispatcher", (JOB, line.strip()))
        await node.send(node.name, "dispatcher", (END,))
        await dispatcher


async def run_job(line: bytes) -> str:
    """Return a job's result, or its error.

    A job must not crash its worker, because it would be reassigned until no worker is left.
    """
    await asyncio.sleep(0.01)  # stands for the actual work
    try:
        return str(int(line) ** 2)
    except ValueError as error:
        return f"failed: {error}"


async def work(node: Node, name: str, jobs: Inbox) -> None:
    """Run jobs until the inbox is closed and empty."""
    async for job_id, line in jobs:
        result = await run_job(line)
        await node.send(DISPATCHER, "dispatcher", (RESULT, job_id, name, result), ack=True)


async def run_worker(name: str, address: str) -> None:
    """Run jobs until interrupted."""
    node = Node(f"{name}@127.0.0.1")
    jobs = node.register("jobs")  # register before the node starts, so that no job is missed
    stopping = asyncio.Event()
    for signum in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(signum, stopping.set)
    async with node, asyncio.TaskGroup() as tasks:
        await node.join(DISPATCHER, address, timeout=60)
        consumer = tasks.create_task(work(node, name, jobs))
        await stopping.wait()
        jobs.close()
        try:
            await asyncio.wait_for(consumer, STOP_TIMEOUT_S)
        except TimeoutError:
            log.exception("Canceled the running job, with %d unread", len(jobs))
        await node.leave()  # waits until the results are acknowledged


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["dispatcher", address]:
            asyncio.run(run_dispatcher(address))
        case ["worker", name, address]:
            asyncio.run(run_worker(name, address))
        case _:
            sys.exit(__doc__)
