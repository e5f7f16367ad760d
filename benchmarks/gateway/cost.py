# SPDX-License-Identifier: Apache-2.0
"""Measure the overhead of the disk buffer: `python -m benchmarks.gateway.cost [--rounds 6]`.

Two gateways poll the same devices, one with the disk buffer and one without, and export to
a collector that is always available. They run in alternating rounds: while one is measured, the
other is suspended with SIGSTOP. CPU use is the median of the rounds, and memory is the RSS after
the last round. The CPU speed of a shared machine varies by more than the overhead, so check the
ratio as well as the difference. The exit status is 1 if the difference exceeds a threshold.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from benchmarks.gateway.load import DEVICES, MAPPINGS, PATIENCE, plant, write_files
from benchmarks.gateway.parts import leave_nothing_behind
from benchmarks.gateway.watching import Sample, processor, sample
from heliograph.apps.collect import Receiver

__all__ = ["main"]

# The maximum overhead of the disk buffer. CPU use is a fraction of one core.
MAX_EXTRA_CPU, MAX_EXTRA_MEMORY_MIB = 0.03, 64.0
# How long a resumed gateway may catch up before it is measured.
CATCH_UP_S = 3.0


class Gateway:
    """A gateway process that is suspended except during its own rounds."""

    def __init__(self, folder: Path, ports: list[str], endpoint: str, *, disk_buffer: bool) -> None:
        folder.mkdir()
        path = write_files(folder, ports, endpoint, disk_buffer=disk_buffer)
        environment = {key: text for key, text in os.environ.items() if not key.startswith("OTEL_")}
        self._log = folder / "log"
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "heliograph", "gateway", str(path), "--json"],
                stdout=log,
                env=environment,
            )
        self.cpu_shares: list[float] = []
        self.memory = 0.0
        end = time.monotonic() + PATIENCE
        while self._log.read_bytes().count(b"gateway.device.taken") < len(ports):
            assert self.process.poll() is None, "the gateway has exited"
            assert time.monotonic() < end, "timed out waiting for the gateway to start"
            time.sleep(0.2)
        self.process.send_signal(signal.SIGSTOP)

    def run_round(self, seconds: float) -> None:
        """Resume the gateway, record its CPU and memory use over `seconds`, and suspend it."""
        self.process.send_signal(signal.SIGCONT)
        time.sleep(CATCH_UP_S)
        before = self._sample()
        time.sleep(seconds)
        after = self._sample()
        self.process.send_signal(signal.SIGSTOP)
        self.cpu_shares.append(processor([before, after]))
        self.memory = after.memory

    def _sample(self) -> Sample:
        found = sample(self.process.pid)
        assert found is not None, "the gateway has exited"
        return found

    def kill(self) -> None:
        """Kill the process and wait for it to exit."""
        self.process.kill()
        self.process.wait()


def measure(rounds: int, seconds: float, devices: int) -> tuple[Gateway, Gateway]:
    """Measure two gateways in alternating rounds. Return the one without the disk buffer first."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="heliograph-cost-")))
        ports = stack.enter_context(plant(devices))
        receiver = stack.enter_context(Receiver(lambda _: None))
        gateways: list[Gateway] = []
        for name, disk_buffer in (("without", False), ("with", True)):
            gateway = Gateway(
                folder / name, ports, f"http://{receiver.http}", disk_buffer=disk_buffer
            )
            stack.callback(gateway.kill)
            gateways.append(gateway)
        for number in range(rounds):
            for gateway in gateways[:: 1 if number % 2 else -1]:  # alternate the order
                gateway.run_round(seconds)
    return gateways[0], gateways[1]


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark, print a Markdown table and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway.cost", description=__doc__)
    parser.add_argument("--rounds", type=int, default=6, help="default: %(default)s")
    parser.add_argument(
        "--seconds", type=float, default=10.0, help="per gateway and round; default: %(default)s"
    )
    parser.add_argument("--devices", type=int, default=DEVICES, help="default: %(default)s")
    options = parser.parse_args(arguments)
    leave_nothing_behind()
    unbuffered, buffered = measure(options.rounds, options.seconds, options.devices)
    cpu_shares = median(unbuffered.cpu_shares), median(buffered.cpu_shares)
    memory = unbuffered.memory, buffered.memory
    load = ", ".join(f"{each:.1f}" for each in os.getloadavg())
    print(f"{options.devices} devices x {MAPPINGS} registers at 1 Hz; load average: {load}")
    print("\n| | CPU (% of one core) | memory (RSS) |\n| --- | ---: | ---: |")
    print(f"| without the disk buffer | {cpu_shares[0]:.1%} | {memory[0]:.0f} MiB |")
    print(f"| with the disk buffer | {cpu_shares[1]:.1%} | {memory[1]:.0f} MiB |")
    overhead = cpu_shares[1] - cpu_shares[0], memory[1] - memory[0]
    print(f"| difference | {overhead[0]:+.1%} | {overhead[1]:+.0f} MiB |")
    print(f"| ratio | {cpu_shares[1] / cpu_shares[0]:.2f} | {memory[1] / memory[0]:.2f} |")
    return int(overhead[0] > MAX_EXTRA_CPU or overhead[1] > MAX_EXTRA_MEMORY_MIB)


if __name__ == "__main__":
    raise SystemExit(main())
