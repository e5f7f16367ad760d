# SPDX-License-Identifier: Apache-2.0
"""Kill a quarter of a cluster during broadcasts: `python -m benchmarks.partisan.swarm`.

Each node is a separate process on loopback, with HyParView and default settings. Randomly chosen
nodes broadcast at a fixed rate, and partway through, a quarter of the processes receive SIGKILL.
Each process timestamps its deliveries with the system-wide monotonic clock.

The run passes if every broadcast from a survivor reaches all survivors exactly once, within
`THRESHOLD` seconds of the kill or of the broadcast, whichever is later. A broadcast from a killed
node must reach either all survivors or none. No survivor may leak tasks or file descriptors.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import signal
import sys
import time
from collections import defaultdict
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, cast

__all__ = ["THRESHOLD", "Outcome", "Settings", "main", "run"]

ROOT = Path(__file__).parents[2]
THRESHOLD = 5.0
"""The time limit, in seconds, for a broadcast to reach all survivors."""
TIMEOUT_S = 120.0
MAX_CONCURRENT_STARTS = 4


# -- Node process ----------------------------------------------------------------------------------


async def child(name: str) -> None:
    """Run one node, which reads commands from stdin and writes replies and deliveries to stdout."""
    from heliograph.partisan import HyParView, Node

    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    async with Node(name, manager=HyParView()) as node:
        news = node.subscribe("news")
        receiving = asyncio.ensure_future(receive(news))
        report({"ready": node.listen_addrs[0]})
        while line := await reader.readline():
            command = json.loads(line)
            match command["do"]:
                case "join":
                    await node.join(command["name"], command["address"], timeout=TIMEOUT_S)
                    report({"joined": command["name"]})
                case "broadcast":
                    sent = time.monotonic_ns()
                    await node.broadcast("news", command["number"])
                    report({"sent": command["number"], "at": sent})
                case _:
                    plumtree = node._core.trees.plumtree
                    report({
                        "neighbors": sorted(m.name for m in node.members() if m.state != "self"),
                        "up": all(m.state in {"self", "up"} for m in node.members()),
                        "connections": len(node.connections()),
                        "descriptors": count_descriptors(),
                        "tasks": len(asyncio.all_tasks()),
                        "outstanding": plumtree.outstanding,
                        "duplicates": plumtree.statistics.duplicates,
                        "delivered": plumtree.statistics.delivered,
                    })  # fmt: skip
        receiving.cancel()


def count_descriptors() -> int:
    """Count the open file descriptors, excluding the one used to list them."""
    return len([*Path("/proc/self/fd").iterdir()]) - 1


async def receive(news: Any) -> None:
    async for number in news:
        report({"got": number, "at": time.monotonic_ns()})


def report(message: dict[str, Any]) -> None:
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


# -- Coordinator -----------------------------------------------------------------------------------


@dataclass
class Member:
    """The coordinator's handle on a node process."""

    name: str
    process: asyncio.subprocess.Process
    got: dict[int, int] = field(default_factory=dict)
    twice: int = 0
    replies: asyncio.Queue[dict[str, Any]] = field(default_factory=asyncio.Queue)
    reading: asyncio.Task[None] | None = None

    @classmethod
    async def start(cls, name: str) -> Member:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "benchmarks.partisan.swarm",
            "--child",
            name,
            cwd=ROOT,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        member = cls(name, process)
        member.reading = asyncio.ensure_future(member.read())
        return member

    async def read(self) -> None:
        assert self.process.stdout is not None
        while line := await self.process.stdout.readline():
            message = json.loads(line)
            if "got" not in message:
                self.replies.put_nowait(message)
            elif message["got"] in self.got:
                self.twice += 1
            else:
                self.got[message["got"]] = message["at"]

    async def next_reply(self) -> dict[str, Any]:
        return await asyncio.wait_for(self.replies.get(), TIMEOUT_S)

    async def request(self, **command: Any) -> dict[str, Any]:
        assert self.process.stdin is not None
        self.process.stdin.write(json.dumps(command).encode() + b"\n")
        return await self.next_reply()

    async def stop(self) -> None:
        if self.process.returncode is None:
            assert self.process.stdin is not None
            self.process.stdin.close()
            try:
                await asyncio.wait_for(self.process.wait(), 30)
            except TimeoutError:
                self.process.kill()
                await self.process.wait()
        if self.reading is not None:
            await self.reading


@dataclass(frozen=True)
class Settings:
    """The parameters of a run.

    Attributes:
        nodes: The number of processes.
        killed: The fraction of processes to kill.
        rate: Broadcasts per second, across the cluster.
        before: Seconds of broadcasting before the kill.
        after: Seconds of broadcasting after the kill.
        calm: Seconds to wait after the last broadcast before checking for leaks.
        seed: The seed for choosing senders and victims.
    """

    nodes: int = 40
    killed: float = 0.25
    rate: float = 20.0
    before: float = 2.0
    after: float = 10.0
    calm: float = 15.0
    seed: int = 1


@dataclass
class Outcome:
    """The results of a run, with times in seconds."""

    nodes: int
    killed: int
    broadcasts: int
    of_the_killed: int
    joined: float
    slowest: float
    slowest_before: float
    missing: int
    partly: int
    twice: int
    descriptors_more: int
    tasks_more: int
    outstanding: int
    neighbors: tuple[int, int]

    @property
    def passed(self) -> bool:
        """Whether delivery was complete, timely and free of duplicates, and nothing leaked."""
        return (
            not self.missing
            and not self.partly
            and not self.twice
            and self.slowest <= THRESHOLD
            and self.descriptors_more <= 0
            and self.tasks_more <= 0
        )

    def text(self) -> str:
        """Format the results as a human-readable report."""
        fewest, most = self.neighbors
        return f"""\
{self.nodes} processes, {self.killed} killed; the cluster formed in {self.joined:.1f} s
neighbors per survivor at the end: {fewest} to {most}
broadcasts from survivors: {self.broadcasts}; incompletely delivered: {self.missing}; \
duplicate deliveries: {self.twice}
slowest delivery, since the kill or the broadcast, whichever was later: {self.slowest:.3f} s \
(threshold: {THRESHOLD:g} s); before the kill: {self.slowest_before:.3f} s
broadcasts from killed nodes: {self.of_the_killed}; delivered to only some survivors: \
{self.partly}
leaked file descriptors, excluding connections: {self.descriptors_more}; leaked tasks: \
{self.tasks_more}; unacknowledged announcements: {self.outstanding}
{"passed" if self.passed else "FAILED"}"""


async def run(settings: Settings) -> Outcome:
    """Start a cluster, kill part of it during broadcasts, and return the results."""
    rng = random.Random(settings.seed)
    members: list[Member] = []
    try:
        return await _run(settings, rng, members)
    finally:
        await asyncio.gather(*[each.stop() for each in members])


async def _run(settings: Settings, rng: random.Random, members: list[Member]) -> Outcome:
    began = time.monotonic()
    await _start(settings.nodes, members)
    await _wait_until_connected(members)
    joined = time.monotonic() - began
    numbers = iter(range(1_000_000))
    sent: dict[int, tuple[Member, int]] = {}

    async def broadcast(source: Member) -> None:
        number = next(numbers)
        message = await source.request(do="broadcast", number=number)
        sent[number] = (source, message["at"])

    for each in members:  # a node's first broadcast floods the overlay and builds its tree
        await broadcast(each)
    await _wait_for_delivery(members, sent, TIMEOUT_S)
    states = {each.name: await each.request(do="state") for each in members}
    victims = rng.sample(members, round(settings.killed * settings.nodes))
    survivors = [each for each in members if each not in victims]
    sent.clear()
    stop_victims = asyncio.Event()

    async def broadcasting(sources: list[Member], rate: float, end: float) -> None:
        while time.monotonic() < end and not (sources is victims and stop_victims.is_set()):
            due = time.monotonic() + 1 / rate
            await broadcast(rng.choice(sources))
            await asyncio.sleep(max(0.0, due - time.monotonic()))

    end = time.monotonic() + settings.before + settings.after
    share = settings.rate * len(victims) / settings.nodes
    tasks = [asyncio.ensure_future(broadcasting(survivors, settings.rate - share, end))]
    if victims:
        tasks.append(asyncio.ensure_future(broadcasting(victims, share, end)))
    await asyncio.sleep(settings.before)
    stop_victims.set()
    if victims:
        await tasks.pop()
    kill = time.monotonic_ns()
    for each in victims:
        each.process.send_signal(signal.SIGKILL)
    await asyncio.gather(*tasks)
    await asyncio.gather(*[each.process.wait() for each in victims])
    kept = {n: of for n, of in sent.items() if of[0] in survivors}
    await _wait_for_delivery(survivors, kept, THRESHOLD)
    await asyncio.sleep(settings.calm)
    return await _evaluate(settings, survivors, victims, sent, kill, states, joined)


async def _start(count: int, members: list[Member]) -> None:
    """Start the processes, a few at a time, and join each through the first one."""
    first = await Member.start("n0@127.0.0.1")
    members.append(first)
    address = (await first.next_reply())["ready"]
    semaphore = asyncio.Semaphore(MAX_CONCURRENT_STARTS)

    async def start(number: int) -> None:
        async with semaphore:
            member = await Member.start(f"n{number}@127.0.0.1")
            members.append(member)
            await member.next_reply()
            await member.request(do="join", name=first.name, address=address)

    await asyncio.gather(*[start(number) for number in range(1, count)])


async def _wait_until_connected(members: list[Member]) -> None:
    """Wait until every node is connected to its neighbors."""
    end = time.monotonic() + TIMEOUT_S
    while time.monotonic() < end:
        states = [await each.request(do="state") for each in members]
        if all(state["up"] and state["neighbors"] for state in states):
            return
        await asyncio.sleep(0.5)
    raise TimeoutError(f"the cluster did not stabilize within {TIMEOUT_S:g} s")


async def _wait_for_delivery(
    members: list[Member], sent: dict[int, tuple[Member, int]], seconds: float
) -> None:
    """Wait up to `seconds` for every member to receive every broadcast."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if all(
            number in each.got
            for number, (source, _) in sent.items()
            for each in members
            if each is not source
        ):
            return
        await asyncio.sleep(0.05)


async def _evaluate(
    settings: Settings,
    survivors: list[Member],
    victims: list[Member],
    sent: dict[int, tuple[Member, int]],
    kill: int,
    before: dict[str, dict[str, Any]],
    joined: float,
) -> Outcome:
    slowest: dict[bool, float] = defaultdict(float)
    missing = partly = of_the_killed = 0
    for number, (source, at) in sent.items():
        others = [each for each in survivors if each is not source]
        have = [each.got[number] for each in others if number in each.got]
        if source in victims:
            of_the_killed += 1
            partly += 0 < len(have) < len(others)
            continue
        missing += len(have) < len(others)
        if have:
            early = max(have) < kill
            late = max(have) - (at if early else max(at, kill))
            slowest[early] = max(slowest[early], late / 1e9)
    states = {each.name: await each.request(do="state") for each in survivors}
    growth = [
        (
            states[name]["descriptors"] - states[name]["connections"]
            - before[name]["descriptors"] + before[name]["connections"],
            states[name]["tasks"] - before[name]["tasks"],
        )
        for name in states
    ]  # fmt: skip
    neighbors = [len(state["neighbors"]) for state in states.values()]
    return Outcome(
        nodes=settings.nodes,
        killed=len(victims),
        broadcasts=sum(source in survivors for source, _ in sent.values()),
        of_the_killed=of_the_killed,
        joined=joined,
        slowest=slowest[False],
        slowest_before=slowest[True],
        missing=missing,
        partly=partly,
        twice=sum(each.twice for each in survivors),
        descriptors_more=max(more for more, _ in growth),
        tasks_more=max(more for _, more in growth),
        outstanding=max(state["outstanding"] for state in states.values()),
        neighbors=(min(neighbors), max(neighbors)),
    )


def main(arguments: list[str] | None = None) -> int:
    """Run from the command line, and return 0 if the run passed."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.partisan.swarm", description=__doc__
    )
    defaults = Settings()
    for setting, default in asdict(defaults).items():
        parser.add_argument(f"--{setting}", type=type(default), default=default)
    parser.add_argument("--json", action="store_true", help="print the outcome as JSON")
    parser.add_argument("--child", metavar="NAME", help=argparse.SUPPRESS)
    options = vars(parser.parse_args(arguments))
    name, as_json = cast("str | None", options.pop("child")), options.pop("json")
    if name is not None:
        import uvloop

        uvloop.run(child(name))
        return 0
    outcome = asyncio.run(run(Settings(**options)))
    print(json.dumps({**asdict(outcome), "passed": outcome.passed}) if as_json else outcome.text())
    return 0 if outcome.passed else 1


if __name__ == "__main__":
    sys.exit(main())
