# SPDX-License-Identifier: Apache-2.0
"""Run `operations.py` under valgrind's callgrind, which counts the instructions of all threads."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.counts import operations
from benchmarks.modboss.server import serving
from benchmarks.otel.discarding_receiver import discarding_receiver

Counts = dict[str, float]
"""The instructions per call, by operation."""

# Callgrind is controlled through C macros. A dump also resets the count.
_CLIENT_SOURCE = """
#include <valgrind/callgrind.h>
void start(void) { CALLGRIND_START_INSTRUMENTATION; CALLGRIND_ZERO_STATS; }
void dump(char *name) { CALLGRIND_DUMP_STATS_AT(name); }
void stop(void) { CALLGRIND_STOP_INSTRUMENTATION; }
"""
_VALGRIND = ("valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no")
# These are raised so far that only a flush starts an export, and that the export can't time out.
_EXPORT_LIMITS = (
    "OTEL_BLRP_MAX_EXPORT_BATCH_SIZE",
    "OTEL_BLRP_MAX_QUEUE_SIZE",
    "OTEL_BLRP_SCHEDULE_DELAY",
    "OTEL_BSP_MAX_EXPORT_BATCH_SIZE",
    "OTEL_BSP_MAX_QUEUE_SIZE",
    "OTEL_BSP_SCHEDULE_DELAY",
    "OTEL_EXPORTER_OTLP_TIMEOUT",
    "OTEL_METRIC_EXPORT_INTERVAL",
)


def missing_tools() -> list[str]:
    """Return the required commands that are not on PATH."""
    return [tool for tool in ("valgrind", "cc") if shutil.which(tool) is None]


def parse_dumps(dumps: Iterable[str]) -> Counts:
    """Return each operation's lowest count, because a timer can only add to a round."""
    counts: Counts = {}
    for dump in dumps:
        [name] = re.findall(r"(?m)^desc: Trigger: Client Request: (.+)", dump)
        [total] = re.findall(r"(?m)^totals: (\d+)", dump)
        per_call = int(total) / operations.CALLS_PER_ROUND
        counts[name] = min(per_call, counts.get(name, per_call))
    return counts


def count_instructions(installation: str, groups: Sequence[str]) -> dict[str, Counts]:
    """Return each group's counts. `installation` is a directory that contains heliograph."""
    with (
        TemporaryDirectory() as directory,
        discarding_receiver() as endpoint,
        serving() as [device_port],
        ThreadPoolExecutor(os.cpu_count()) as pool,
    ):
        client = f"{directory}/client.so"
        compiler = ["cc", "-shared", "-fPIC", "-xc", "-o", client, "-"]
        subprocess.run(compiler, input=_CLIENT_SOURCE, text=True, check=True)
        environment = dict.fromkeys(_EXPORT_LIMITS, "1000000") | {
            "CALLGRIND_CLIENT": client,
            "DEVICE_PORT": str(device_port),
            "OTEL_EXPORTER_OTLP_ENDPOINT": endpoint,
            "OTEL_SERVICE_NAME": "shop",
            "PATH": os.environ["PATH"],
            "PYDANTIC_DISABLE_PLUGINS": "__all__",  # or Pydantic would import logfire
            "PYTHONHASHSEED": "0",
            "PYTHONPATH": installation,
        }
        runs = {group: pool.submit(_count_group, group, environment) for group in groups}
        return {group: run.result() for group, run in runs.items()}


def _count_group(group: str, environment: dict[str, str]) -> Counts:
    with TemporaryDirectory() as directory:
        # heliograph would load the catalogs of a pyproject.toml above the script.
        script = shutil.copy(operations.__file__, directory)
        process = subprocess.run(
            [*_VALGRIND, sys.executable, script, group],
            cwd=directory,
            env=environment,
            capture_output=True,
            text=True,
            timeout=operations.TIMEOUT_S,
            check=False,
        )
        dumps = Path(directory).glob("callgrind.out.*.*")
        counts = parse_dumps(path.read_text("utf-8") for path in dumps)
    if process.returncode != 0 or not counts:
        installation = environment["PYTHONPATH"]
        raise RuntimeError(f"failed to count {group!r} in {installation}:\n{process.stderr}")
    return counts
