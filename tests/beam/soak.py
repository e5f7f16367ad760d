# SPDX-License-Identifier: Apache-2.0
"""`python -m tests.beam.soak` looks for lost events while an export, its collector and a node restart.

Two nodes execute numbered events. `heliograph beam export` sends them to a collector, which writes
down what arrives before it confirms it. In turn the export, the collector and one of the nodes are
stopped or killed. In the end each event that was executed with a handler must have arrived, or be among
those that the export has reported as dropped or missed. A killed node may lose what it had not sent.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path

from heliograph.apps.collect import Address, Batch, Receiver
from heliograph.beam.node import FLOW_CONTROL_WINDOW
from heliograph.store.inspection import inspect_buffer
from tests.beam.conftest import ERLANG, Beam, Nodes, serve_epmd
from tests.support.ports import free_port

HERE = Path(__file__).parent
PATIENCE = 300.0  # only what is broken lasts so long
EVENTS = 3  # for each number: a start, a stop, a step
LATE = 20  # seconds in which a busy machine fetches the counts
STATE = """
    [garbage_collect(P) || P <- processes()],
    {erlang:system_info(atom_count), erlang:system_info(process_count), erlang:memory(total)}
"""


def collect(port: int, path: Path) -> None:
    """Write down what arrives, until the process ends."""

    def write(batch: Batch) -> None:
        lines = [
            [log.event_name, log.source.resource["service.instance.id"], each, log.time]
            for log in batch.logs
            for key, each in log.attributes.items()
            if key in {"soak.number", "beam.event.count"}
        ]
        lines += [
            [each.name, each.source.resource["service.instance.id"], number, 0]
            for each in batch.spans
            if (number := each.attributes.get("soak.number")) is not None
        ]
        lines += [
            [each.name, each.source.resource["service.instance.id"], point.value, point.start]
            for each in batch.metrics
            for point in each.points
            if each.name == "soak.steps"
        ]
        os.write(file, "".join(f"{json.dumps(line)}\n" for line in lines).encode())

    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    with Receiver(write, http=Address("127.0.0.1", port), grpc=None):
        print("ready", flush=True)
        signal.sigwait({signal.SIGTERM})


class Soak:
    """The processes, and what is known of them.

    Args:
        nodes: Starts nodes.
        folder: Where everything is written.
        rate: Numbers a second of each node.
    """

    def __init__(self, nodes: Nodes, folder: Path, rate: int) -> None:
        self.nodes, self.folder, self.rate = nodes, folder, rate
        self.port = free_port()
        self.done: Counter[str] = Counter()
        self.counts: dict[str, list[Path]] = {"steady": [], "killed": []}
        self.running = {name: self.start_node(name) for name in self.counts}
        common = f"cookie_file: cookie\nendpoint: http://127.0.0.1:{self.port}\nkeep: kept\n"
        observed = f"{{catalogs: [soak.yaml], epmd_port: {nodes.epmd}}}"
        names = ", ".join(f"{node.name}: {observed}" for node in self.running.values())
        (folder / "nodes.yaml").write_text(f"{common}nodes: {{{names}}}\n")
        shutil.copy(HERE / "soak.yaml", folder)
        self.collector = self.start_collector()
        self.export = self.start_export()

    def start_node(self, name: str) -> Beam:
        known = self.counts[name]
        first = struct.unpack(">4Q", known[-1].read_bytes())[0] if known else 1
        node = self.nodes(name)
        known.append(self.folder / f"{name}.{len(known)}")
        started = node.do(f'register(soak, emitter:count("{known[-1]}", {first}, {self.rate}))')
        assert started == "true", started
        wait(lambda: known[-1].exists() and known[-1].stat().st_size > 0)
        return node

    def start_collector(self) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "tests.beam.soak", "--collect", str(self.port)]
        process = subprocess.Popen(
            [*command, self.folder / "arrived"], stdout=subprocess.PIPE, text=True
        )
        self.nodes.stack.callback(end, process)
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        return process

    def start_export(self) -> subprocess.Popen[bytes]:
        log = self.folder / "export.log"
        known = log.read_text() if log.exists() else ""
        with log.open("a") as errors:
            process = subprocess.Popen(
                [sys.executable, "-m", "heliograph", "beam", "export", "--file", "nodes.yaml"],
                stderr=errors,
                cwd=self.folder,
            )
        self.nodes.stack.callback(end, process)
        wait(lambda: log.read_text()[len(known) :].count("is observed: soak") >= len(self.running))
        return process

    def disturb(self, what: str) -> None:
        """End one of the processes, and start it again."""
        self.done[what] += 1
        if what == "kill the node":
            self.running["killed"].kill()
            self.running["killed"] = self.start_node("killed")
            return
        verb, _, name = what.split()
        old = self.export if name == "export" else self.collector
        old.send_signal(signal.SIGKILL if verb == "kill" else signal.SIGTERM)
        old.wait(PATIENCE)
        if name == "export":
            self.export = self.start_export()
        else:
            time.sleep(2)  # for the export to see
            self.collector = self.start_collector()

    def end(self) -> None:
        """Execute nothing more, and export until the collector has everything."""
        for node in self.running.values():
            node.do("soak ! stop")
        while True:
            self.export.terminate()
            self.export.wait(PATIENCE)
            stores = [
                inspect_buffer(self.folder / "kept" / node.name) for node in self.running.values()
            ]
            if not any(
                kept.items for store in stores for one in store for kept in one.waiting.values()
            ):
                return
            self.export = self.start_export()
            time.sleep(5)

    def judge(self) -> bool:
        """Print the counts; return whether they agree."""
        text = (self.folder / "arrived").read_text().splitlines()
        arrived = {tuple(json.loads(line)) for line in text}
        sound = True
        print(f"\n{', '.join(f'{what}: {count}' for what, count in self.done.items())}")
        columns = "executed", "exported", "dropped", "missed", "unaccounted", "counted", "counter"
        print("{:<10}{:>12}{:>12}{:>12}{:>12}{:>12}{:>12}{:>12}".format("events", *columns))
        for name, node in self.running.items():
            of_node = [each for each in arrived if each[1] == node.name]
            sums = Counter[str]()
            for event, _, value, _ in of_node:
                sums[event] += value
            logs = {each[2] for each in of_node if each[0] == "soak.step"}
            spans = {each[2] for each in of_node if each[0] == "soak.task"}
            totals: dict[int, int] = {}  # each life of the node has its own
            for event, _, value, start in of_node:
                if event == "soak.steps":
                    totals[start] = max(value, totals.get(start, 0))
            total = sum(totals.values())
            sure = unsure = counted = 0
            for path in self.counts[name]:
                _, one, other, more = struct.unpack(">4Q", path.read_bytes())
                sure, unsure, counted = sure + one, unsure + other, counted + more
            executed, exported = EVENTS * sure, len(logs) + 2 * len(spans)
            reported = sums["beam.events.dropped"], sums["beam.events.missed"]
            left = executed - exported - sum(reported)
            kills = len(self.counts[name]) - 1
            sound = sound and left <= EVENTS * unsure + kills * FLOW_CONTROL_WINDOW
            # A killed node loses what it has counted since it was asked for the last time.
            lost = kills * self.rate * LATE
            sound = sound and counted - lost <= total <= counted + len(self.counts[name])
            row = executed, exported, *reported, left, counted, total
            print("{:<10}{:>12,}{:>12,}{:>12,}{:>12,}{:>12,}{:>12,}{:>12,}".format(name, *row))
        return sound


def end(process: subprocess.Popen) -> None:
    """Kill a process if it still runs, and close its output."""
    process.kill()
    process.communicate()


def wait(until) -> None:
    """Wait until something holds."""
    late = time.monotonic() + PATIENCE
    while not until():
        assert time.monotonic() < late, "it did not happen"
        time.sleep(0.05)


def soak(folder: Path, minutes: float, rate: int = 100, pause: float = 10.0) -> bool:
    """Disturb an export for so long; return whether no event was lost silently, and nothing leaks."""
    with ExitStack() as stack:
        sources = [ERLANG / "telemetry.erl", HERE / "emitter.erl"]
        subprocess.run(["erlc", "-o", folder, *sources], check=True)
        nodes = Nodes(
            Path(shutil.which("erl") or "erl"),
            stack.enter_context(serve_epmd("epmd")),
            folder,
            folder,
        )
        stack.enter_context(nodes.stack)
        last = time.monotonic() + 60 * minutes
        running = Soak(nodes, folder, rate)
        steady = running.running["steady"]
        states = []
        for what in cycle(
            ["kill the export", "kill the node", "kill the collector", "stop the export",
             "stop the collector"]
        ):  # fmt: skip
            time.sleep(pause)
            states.append([int(each) for each in steady.do(STATE)[1:-1].split(",")])
            if time.monotonic() > last and len(states) > 5:
                break
            running.disturb(what)
        running.end()
        sound = running.judge()
    begun = states[1]  # Erlang loads more code when a connection ends for the first time
    print("\n{:<10}{:>12}{:>12}{:>12}".format("steady", "atoms", "processes", "bytes"))
    print("{:<10}{:>12,}{:>12,}{:>12,}".format("begin", *begun))
    print("{:<10}{:>12,}{:>12,}{:>12,}".format("end", *states[-1]))
    atoms, processes, size = (new - old for old, new in zip(begun, states[-1], strict=True))
    return sound and atoms <= 0 and processes <= 0 and size < 1 << 20


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.beam.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument("--rate", type=int, default=100, help="numbers a second, three events each")
    parser.add_argument("--collect", nargs=2, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.collect:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        collect(int(given.collect[0]), Path(given.collect[1]))
        return
    with tempfile.TemporaryDirectory() as folder:
        sound = soak(Path(folder), given.minutes, given.rate)
    sys.exit(0 if sound else "Events are lost, or a node leaks.")


if __name__ == "__main__":
    main()
