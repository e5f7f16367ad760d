# SPDX-License-Identifier: Apache-2.0
"""Building blocks of the soak test: managed subprocesses and the collector they export to."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from benchmarks.gateway.judging import Run
from heliograph.apps.collect import Address, Batch, Receiver

__all__ = ["PATIENCE", "ROOT", "Collector", "Process", "leave_nothing_behind"]

ROOT = Path(__file__).parents[2]
PATIENCE = 60.0


def leave_nothing_behind() -> None:
    """Raise `KeyboardInterrupt` on SIGTERM and SIGHUP, so that subprocesses are cleaned up."""

    def interrupt(_number: int, _frame: object) -> None:
        raise KeyboardInterrupt

    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # nohup ignores SIGHUP
            signal.signal(number, interrupt)


class Collector:
    """An OTLP receiver that counts spans and log records per run and can simulate an outage."""

    def __init__(self) -> None:
        self.spans: dict[str, Counter[str]] = {}
        self.logs: dict[str, Counter[str]] = {}
        self.points = 0
        self._lock = threading.Lock()
        self._receiver = Receiver(self._count)
        assert self._receiver.http is not None
        self.address: Address = self._receiver.http

    def _count(self, batch: Batch) -> None:
        with self._lock:
            for span in batch.spans:
                run = str(span.source.resource.get("soak.run"))
                self.spans.setdefault(run, Counter())[span.name] += 1
            for log in batch.logs:
                run = str(log.source.resource.get("soak.run"))
                self.logs.setdefault(run, Counter())[log.event_name] += 1
            self.points += sum(len(each.points) for each in batch.metrics)

    def leave(self) -> None:
        """Stop listening, to simulate an outage."""
        self._receiver.close()

    def come_back(self) -> None:
        """Resume listening on the same address."""
        self._receiver = Receiver(self._count, http=self.address)


class Process:
    """A Python subprocess and the relevant JSON lines from its standard output."""

    def __init__(self, run: Run, arguments: list[str], log: Path, variables: Mapping[str, str]):
        self.run = run
        self.lines: list[dict[str, Any]] = []
        environment = {key: text for key, text in os.environ.items() if not key.startswith("OTEL_")}
        with log.open("ab") as errors:
            self.popen = subprocess.Popen(
                [sys.executable, *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                cwd=ROOT,
                env={**environment, "PYTHONUTF8": "1", "SOAK_RUN": run.run, **variables},
            )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.popen.stdout is not None
        for line in self.popen.stdout:
            # A soak test runs for a long time, so only store the lines that it needs.
            if '"summary"' in line or "gateway.share" in line or line.startswith('{"device-'):
                self.lines.append(json.loads(line))

    def say(self, line: str) -> None:
        """Write a line to the standard input of the process."""
        assert self.popen.stdin is not None
        self.popen.stdin.write(line + "\n")
        self.popen.stdin.flush()

    def kill(self) -> None:
        """Kill the process and record the time."""
        self.run.killed = time.monotonic()
        self.popen.kill()
        self.join()

    def join(self) -> int:
        """Wait for the process to exit, killing it after a timeout, and return its exit code."""
        assert self.popen.stdin is not None
        assert self.popen.stdout is not None
        try:
            code = self.popen.wait(PATIENCE)
        except subprocess.TimeoutExpired:
            self.popen.kill()
            code = self.popen.wait()
        self._reader.join()
        self.popen.stdout.close()
        self.popen.stdin.close()
        return code
