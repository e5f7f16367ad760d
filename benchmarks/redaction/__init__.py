# SPDX-License-Identifier: Apache-2.0
"""Measure what auto-instrumentation exports with redaction, and the SDK without it.

Each side has its own process, because both install global hooks. They send OTLP over HTTP to a
receiver on the loopback interface, and each round ends with a flush. No message repeats, so that no
cache hides the cost of the search.
"""

from __future__ import annotations

from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from typing import TYPE_CHECKING

from benchmarks.harness import Baseline, Case, measure
from benchmarks.otel.discarding_receiver import discarding_receiver
from benchmarks.redaction import workloads

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.harness import Effort, Row

__all__ = ["DISTRIBUTIONS", "TITLE", "rows"]

TITLE = "Redaction"
DISTRIBUTIONS = ("opentelemetry-sdk",)


def _run_in(process: ProcessPoolExecutor, name: str, times: int) -> None:
    process.submit(workloads.run, name, times).result()


def rows(effort: Effort) -> Iterator[Row]:
    """Run the workloads, and yield their rows in table order."""
    start = partial(ProcessPoolExecutor, 1, get_context("spawn"))
    with (
        discarding_receiver() as endpoint,
        start(workloads.set_up_heliograph, (endpoint,)) as ours,
        start(workloads.set_up_sdk, (endpoint,)) as theirs,
    ):
        for name, (_, goal) in workloads.WORKLOADS.items():
            baseline = Baseline("SDK, without redaction", partial(_run_in, theirs, name), goal)
            case = Case(f"{name}, exported", partial(_run_in, ours, name), [baseline], times=400)
            yield from measure(case, effort)
