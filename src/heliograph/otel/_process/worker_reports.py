# SPDX-License-Identifier: Apache-2.0
"""Periodic upkeep of a worker process with multiprocess metrics (`multiprocess_dir=`)."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

from heliograph import Telemetry
from heliograph.events import PROCESS_MEMORY, WORKER_CPU
lazy from heliograph.metrics import Aggregate
lazy from heliograph.process import memory

# The PID and CPU time that each dispatcher last received. A later bridge continues from there.
_cpu_samples: Final[WeakKeyDictionary[Telemetry, tuple[int, int]]] = WeakKeyDictionary()


class WorkerUpkeep:
    """The tasks that a worker performs before each report of its metrics.

    It retries sharing the series that could not be shared before, runs other libraries' observable
    instruments, and measures the process's memory and CPU time.
    """

    def __init__(
        self, aggregate: Aggregate, telemetry: Telemetry, observe: Callable[[], object]
    ) -> None:
        self._read_memory = memory
        self._aggregate = aggregate
        self._observe = observe
        self._memory = telemetry.event(PROCESS_MEMORY.name)
        self._cpu = telemetry.event(WORKER_CPU.name)
        self._telemetry = telemetry

    def __call__(self) -> None:
        self._aggregate.share_again()
        self._observe()
        self._memory.execute(self._read_memory())
        pid, before = _cpu_samples.get(self._telemetry, (0, 0))
        now = (os.getpid(), time.process_time_ns())
        _cpu_samples[self._telemetry] = now
        # The CPU clock of a forked child starts at 0.
        self._cpu.execute({"cpu_time": now[1] - before if pid == now[0] else now[1]})
