# SPDX-License-Identifier: Apache-2.0
"""What a gateway pays for keeping its data: `python -m benchmarks.gateway.cost [--rounds 6]`.

Two gateways read the same devices, one with `keep` and one without, and a collector takes all that
they send. They work in turn: while one is measured, the other one is stopped. A shared machine's
clock swings by more than keeping costs, so look at the ratio, too. Exits with 1 if a threshold is missed.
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

# Of a core, and MiB, that keeping may cost.
PROCESSOR, MEMORY = 0.03, 64.0
# Seconds in which a gateway that goes on catches up.
CATCH_UP = 3.0


class Gateway:
    """A gateway that works for a while, and is stopped for a while."""

    def __init__(self, folder: Path, ports: list[str], endpoint: str, *, keep: bool) -> None:
        folder.mkdir()
        path = write_files(folder, ports, endpoint, keep=keep)
        environment = {key: text for key, text in os.environ.items() if not key.startswith("OTEL_")}
        self._log = folder / "log"
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "heliograph", "gateway", str(path), "--json"],
                stdout=log,
                env=environment,
            )
        self.shares: list[float] = []
        self.memory = 0.0
        end = time.monotonic() + PATIENCE
        while self._log.read_bytes().count(b"gateway.device.taken") < len(ports):
            assert self.process.poll() is None, "the gateway has ended"
            assert time.monotonic() < end, "the gateway has not begun"
            time.sleep(0.2)
        self.process.send_signal(signal.SIGSTOP)

    def work(self, seconds: float) -> None:
        """Go on, and note what that takes."""
        self.process.send_signal(signal.SIGCONT)
        time.sleep(CATCH_UP)
        before = self._look()
        time.sleep(seconds)
        after = self._look()
        self.process.send_signal(signal.SIGSTOP)
        self.shares.append(processor([before, after]))
        self.memory = after.memory

    def _look(self) -> Sample:
        found = sample(self.process.pid)
        assert found is not None, "the gateway has ended"
        return found

    def end(self) -> None:
        """End it."""
        self.process.kill()
        self.process.wait()


def measure(rounds: int, seconds: float, devices: int) -> tuple[Gateway, Gateway]:
    """Let a gateway without `keep` and one with it work in turn."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="heliograph-cost-")))
        ports = stack.enter_context(plant(devices))
        receiver = stack.enter_context(Receiver(lambda _: None))
        gateways: list[Gateway] = []
        for name, keep in (("without", False), ("with", True)):
            gateway = Gateway(folder / name, ports, f"http://{receiver.http}", keep=keep)
            stack.callback(gateway.end)
            gateways.append(gateway)
        for number in range(rounds):
            for gateway in gateways[:: 1 if number % 2 else -1]:  # neither is always the first one
                gateway.work(seconds)
    return gateways[0], gateways[1]


def main(arguments: list[str] | None = None) -> int:
    """Measure and print a table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway.cost", description=__doc__)
    parser.add_argument("--rounds", type=int, default=6, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=10.0, help="of each; default: %(default)s")
    parser.add_argument("--devices", type=int, default=DEVICES, help="default: %(default)s")
    options = parser.parse_args(arguments)
    leave_nothing_behind()
    without, kept = measure(options.rounds, options.seconds, options.devices)
    shares = median(without.shares), median(kept.shares)
    memory = without.memory, kept.memory
    load = ", ".join(f"{each:.1f}" for each in os.getloadavg())
    print(f"{options.devices} devices x {MAPPINGS} values each second; load of the machine: {load}")
    print("\n| | of a core | memory |\n| --- | ---: | ---: |")
    print(f"| without `keep` | {shares[0]:.1%} | {memory[0]:.0f} MiB |")
    print(f"| with `keep` | {shares[1]:.1%} | {memory[1]:.0f} MiB |")
    more = shares[1] - shares[0], memory[1] - memory[0]
    print(f"| difference | {more[0]:+.1%} | {more[1]:+.0f} MiB |")
    print(f"| ratio | {shares[1] / shares[0]:.2f} | {memory[1] / memory[0]:.2f} |")
    return int(more[0] > PROCESSOR or more[1] > MEMORY)


if __name__ == "__main__":
    raise SystemExit(main())
