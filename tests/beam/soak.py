# SPDX-License-Identifier: Apache-2.0
"""Checks that no event is lost silently while an exporter, its collector and a node restart.

Run it with `python -m tests.beam.soak`. Two nodes emit numbered events, and `heliograph beam export`
sends them to a collector, which records each request before it responds. The exporter, the collector
and one of the nodes are stopped or killed in turn. Finally, each event that was emitted while a
handler was attached must have arrived, or have been reported as dropped or missed. A killed node may
lose the events that it had not sent yet.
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
from heliograph.beam._node import FLOW_CONTROL_WINDOW
from heliograph.store._inspection import inspect_buffer
from tests.beam.erlang_nodes import ErlangNode, NodeLauncher, emitter_launcher
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

SOAK_CATALOG = Path(__file__).with_name("soak.yaml")
EVENTS_PER_NUMBER = 3  # a start, a stop and a step
MAX_FETCH_DELAY_S = 20  # how long a busy machine may take to fetch a node's counters
DISRUPTIONS = (
    "kill the export",
    "kill the node",
    "kill the collector",
    "stop the export",
    "stop the collector",
)
# Each of the exporter's calls runs in a short-lived process, so this takes the lowest process count.
RESOURCE_USAGE = """
    Processes = lists:min([begin timer:sleep(10), erlang:system_info(process_count) end || _ <- lists:seq(1, 10)]),
    [garbage_collect(P) || P <- processes()],
    {erlang:system_info(atom_count), Processes, erlang:memory(total)}
"""


def run_collector(port: int, path: Path) -> None:
    """Append the data that arrives to `path`, until the process receives SIGTERM."""

    def write(batch: Batch) -> None:
        lines = [
            [log.event_name, log.source.resource["service.instance.id"], value, log.time]
            for log in batch.logs
            for key, value in log.attributes.items()
            if key in {"soak.number", "beam.event.count"}
        ]
        lines += [
            [span.name, span.source.resource["service.instance.id"], number, 0]
            for span in batch.spans
            if (number := span.attributes.get("soak.number")) is not None
        ]
        lines += [
            [metric.name, metric.source.resource["service.instance.id"], point.value, point.start]
            for metric in batch.metrics
            for point in metric.points
            if metric.name == "soak.steps"
        ]
        os.write(file, "".join(f"{json.dumps(line)}\n" for line in lines).encode())

    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    with Receiver(write, http=Address("127.0.0.1", port), grpc=None):
        print("ready", flush=True)
        signal.sigwait({signal.SIGTERM})


class Soak:
    """Runs the nodes, the exporter and the collector, and compares their counts.

    Args:
        launcher: Starts the nodes.
        cleanup: Receives the callbacks that kill the exporter and the collector.
        directory: Where to write all files.
        rate: The numbers that each node emits per second.
    """

    def __init__(
        self, launcher: NodeLauncher, cleanup: ExitStack, directory: Path, rate: int
    ) -> None:
        self.launcher = launcher
        self.cleanup = cleanup
        self.directory = directory
        self.rate = rate
        self.port = free_port()
        self.disruptions: Counter[str] = Counter()
        self.counter_files: dict[str, list[Path]] = {"steady": [], "killed": []}
        self.nodes = {name: self.start_node(name) for name in self.counter_files}
        common = f"cookie_file: cookie\nendpoint: http://127.0.0.1:{self.port}\nkeep: kept\n"
        observed = f"{{catalogs: [soak.yaml], epmd_port: {launcher.epmd_port}}}"
        names = ", ".join(f"{node.name}: {observed}" for node in self.nodes.values())
        (directory / "nodes.yaml").write_text(f"{common}nodes: {{{names}}}\n")
        shutil.copy(SOAK_CATALOG, directory)
        self.collector = self.start_collector()
        self.exporter = self.start_exporter()

    def start_node(self, name: str) -> ErlangNode:
        paths = self.counter_files[name]
        first = struct.unpack(">4Q", paths[-1].read_bytes())[0] if paths else 1
        node = self.launcher.start(name)
        paths.append(self.directory / f"{name}.{len(paths)}")
        started = node.evaluate(
            f'register(soak, emitter:count("{paths[-1]}", {first}, {self.rate}))'
        )
        assert started == "true", started
        wait_until(lambda: paths[-1].exists() and paths[-1].stat().st_size > 0)
        return node

    def start_collector(self) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "tests.beam.soak", "--collect", str(self.port)]
        process = subprocess.Popen(
            [*command, self.directory / "arrived"], stdout=subprocess.PIPE, text=True
        )
        self.cleanup.callback(_kill, process)
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        return process

    def start_exporter(self) -> subprocess.Popen[bytes]:
        log = self.directory / "export.log"
        earlier_log = log.read_text() if log.exists() else ""
        with log.open("a") as errors:
            process = subprocess.Popen(
                [sys.executable, "-m", "heliograph", "beam", "export", "--file", "nodes.yaml"],
                stderr=errors,
                cwd=self.directory,
            )
        self.cleanup.callback(_kill, process)
        wait_until(
            lambda: (
                log.read_text()[len(earlier_log) :].count("is observed: soak") >= len(self.nodes)
            )
        )
        return process

    def disrupt(self, disruption: str) -> None:
        """Stop or kill one of the processes, and restart it."""
        self.disruptions[disruption] += 1
        if disruption == "kill the node":
            self.nodes["killed"].kill()
            self.nodes["killed"] = self.start_node("killed")
            return
        verb, _, name = disruption.split()
        old = self.exporter if name == "export" else self.collector
        old.send_signal(signal.SIGKILL if verb == "kill" else signal.SIGTERM)
        old.wait(WAIT_TIMEOUT_S)
        if name == "export":
            self.exporter = self.start_exporter()
        else:
            time.sleep(2)  # lets the exporter notice the outage
            self.collector = self.start_collector()

    def drain(self) -> None:
        """Stop emitting events, and export until the disk buffers are empty."""
        for node in self.nodes.values():
            node.evaluate("soak ! stop")
        while True:
            self.exporter.terminate()
            self.exporter.wait(WAIT_TIMEOUT_S)
            stores = [
                inspect_buffer(self.directory / "kept" / node.name) for node in self.nodes.values()
            ]
            if not any(
                queue.items
                for buffers in stores
                for buffer in buffers
                for queue in buffer.waiting.values()
            ):
                return
            self.exporter = self.start_exporter()
            time.sleep(5)

    def check_counts(self) -> bool:
        """Print the event counts, and return whether they agree."""
        text = (self.directory / "arrived").read_text().splitlines()
        arrived = {tuple(json.loads(line)) for line in text}
        passed = True
        print(
            f"\n{', '.join(f'{disruption}: {count}' for disruption, count in self.disruptions.items())}"
        )
        columns = "executed", "exported", "dropped", "missed", "unaccounted", "counted", "counter"
        print("{:<10}{:>12}{:>12}{:>12}{:>12}{:>12}{:>12}{:>12}".format("events", *columns))
        for name, node in self.nodes.items():
            records = [record for record in arrived if record[1] == node.name]
            sums = Counter[str]()
            for event, _, value, _ in records:
                sums[event] += value
            logs = {record[2] for record in records if record[0] == "soak.step"}
            spans = {record[2] for record in records if record[0] == "soak.task"}
            totals: dict[int, int] = {}  # by start time, because a restart resets the counter
            for event, _, value, start in records:
                if event == "soak.steps":
                    totals[start] = max(value, totals.get(start, 0))
            total = sum(totals.values())
            certain = uncertain = counted = 0
            for path in self.counter_files[name]:
                counters = struct.unpack(">4Q", path.read_bytes())
                certain += counters[1]
                uncertain += counters[2]
                counted += counters[3]
            executed = EVENTS_PER_NUMBER * certain
            exported = len(logs) + 2 * len(spans)
            reported = sums["beam.events.dropped"], sums["beam.events.missed"]
            unaccounted = executed - exported - sum(reported)
            kills = len(self.counter_files[name]) - 1
            passed = (
                passed
                and unaccounted <= EVENTS_PER_NUMBER * uncertain + kills * FLOW_CONTROL_WINDOW
            )
            # A killed node loses what it has counted since its counters were last fetched.
            lost = kills * self.rate * MAX_FETCH_DELAY_S
            passed = passed and counted - lost <= total <= counted + len(self.counter_files[name])
            row = executed, exported, *reported, unaccounted, counted, total
            print("{:<10}{:>12,}{:>12,}{:>12,}{:>12,}{:>12,}{:>12,}{:>12,}".format(name, *row))
        return passed


def _kill(process: subprocess.Popen) -> None:
    """Kill a process if it still runs, and close its output."""
    process.kill()
    process.communicate()


def run_soak(directory: Path, minutes: float, rate: int = 100, interval_s: float = 10.0) -> bool:
    """Disrupt an exporter repeatedly, and return whether all events are accounted for.

    It also returns False if the node that keeps running leaks atoms, processes or memory.

    Args:
        directory: Where to write all files.
        minutes: The minimum duration. Each disruption happens at least once.
        rate: The numbers that each node emits per second.
        interval_s: The time between disruptions.
    """
    with emitter_launcher(directory) as launcher, ExitStack() as cleanup:
        deadline = time.monotonic() + 60 * minutes
        soak = Soak(launcher, cleanup, directory, rate)
        steady = soak.nodes["steady"]
        samples = []
        for disruption in cycle(DISRUPTIONS):
            time.sleep(interval_s)
            usage = steady.evaluate(RESOURCE_USAGE)
            samples.append([int(number) for number in usage[1:-1].split(",")])
            if time.monotonic() > deadline and len(samples) > len(DISRUPTIONS):
                break
            soak.disrupt(disruption)
        soak.drain()
        passed = soak.check_counts()
    baseline = samples[1]  # Erlang loads more code when a connection closes for the first time
    print("\n{:<10}{:>12}{:>12}{:>12}".format("steady", "atoms", "processes", "bytes"))
    print("{:<10}{:>12,}{:>12,}{:>12,}".format("start", *baseline))
    print("{:<10}{:>12,}{:>12,}{:>12,}".format("end", *samples[-1]))
    atoms, processes, size = (new - old for old, new in zip(baseline, samples[-1], strict=True))
    return passed and atoms <= 0 and processes <= 0 and size < 1 << 20


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.beam.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument(
        "--rate", type=int, default=100, help="numbers per second, each with three events"
    )
    parser.add_argument("--collect", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.collect:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        run_collector(int(arguments.collect[0]), Path(arguments.collect[1]))
        return
    with tempfile.TemporaryDirectory() as directory:
        passed = run_soak(Path(directory), arguments.minutes, arguments.rate)
    sys.exit(0 if passed else "Events were lost, or a node leaks resources.")


if __name__ == "__main__":
    main()
