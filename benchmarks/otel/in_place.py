# SPDX-License-Identifier: Apache-2.0
"""Measure the overhead of telemetry with cold CPU caches, as in a real application.

    python -m benchmarks.otel.in_place

The cases of `python -m benchmarks` run in tight loops, which keep their code and data in the CPU
caches. This script runs unrelated work before every call, times each call separately, and prints
the medians. It has no thresholds, because the results depend more on the caches than on the code.
"""

from __future__ import annotations

import gc
import json
from collections.abc import Callable
from statistics import median
from time import perf_counter_ns

from benchmarks.otel import metrics, spans

_DATA = [{"id": number, "name": f"name {number}", "tags": ["a"] * 5} for number in range(400)]


def other_work() -> None:
    """Displace the contents of the CPU caches with a JSON round trip."""
    json.loads(json.dumps(_DATA))


def time_cold_call(call: Callable[[], object]) -> int:
    """Return the duration of one call after unrelated work, in nanoseconds."""
    other_work()
    began = perf_counter_ns()
    call()
    return perf_counter_ns() - began


def compare(ours: Callable[[], object], theirs: Callable[[], object], rounds: int) -> str:
    """Time both calls alternately, and format their median durations and the median ratio."""
    gc.disable()
    try:
        pairs = [(time_cold_call(ours), time_cold_call(theirs)) for _ in range(rounds)]
    finally:
        gc.enable()
    ratio = median(mine / other for mine, other in pairs)
    mine, other = (median(column) for column in zip(*pairs, strict=True))
    return f"{mine / 1000:8.1f} µs {other / 1000:8.1f} µs {ratio:7.3f}"


def main(rounds: int = 400) -> None:
    """Print the table."""
    own, given, by_hand = metrics.calls()
    print(f"{'cold CPU caches':56} {'heliograph':>11} {'SDK':>11} {'ratio':>7}")
    print(f"{'metrics of a Modbus read, configure()':56} {compare(own, by_hand, rounds)}")
    print(f"{'metrics of a Modbus read, instrument()':56} {compare(given, by_hand, rounds)}")
    for name in spans.THRESHOLDS:
        with spans.calls(name) as (read, _, baseline):
            print(f"{name:56} {compare(read, baseline, rounds)}")


if __name__ == "__main__":
    main()
