# SPDX-License-Identifier: Apache-2.0
"""Tests of how the soak test tells a memory leak from a gateway's warm-up."""

from __future__ import annotations

from collections import Counter

import pytest

from benchmarks.gateway.judging import MessageStats, ReadingStats, Run
from benchmarks.gateway.outcome import SoakResult
from benchmarks.gateway.report import ExitStatus, markdown
from benchmarks.gateway.watching import Sample


def soak_result(minutes: int, leak_mib_per_minute: float = 0.0) -> SoakResult:
    """Return a run without losses, whose gateway gains 9 MiB in a warm-up of 30 minutes."""
    samples = []
    for minute in range(minutes + 1):
        memory = 70 + 0.3 * min(minute, 30) + leak_mib_per_minute * minute
        samples.append(Sample(5000 + 60 * minute, minute, memory, files=30, threads=15))
    return SoakResult(
        seconds=60 * minutes,
        seed=1,
        period=0.5,
        runs=[Run("gateway", "1", samples[0].at)],
        samples={"1": samples},
        idle_samples=[(sample.at, sample.files, 20) for sample in samples],
        emitted=Counter(spans=1),
        messages=MessageStats(sent=1, received=1),
        values=ReadingStats(due=1, read=1, failovers=[1.0]),
        alarms=(1, 1),
    )


def test_growth_during_the_warm_up_passes() -> None:
    report, status = markdown(soak_result(50), "gateway")

    assert status is ExitStatus.PASSED
    assert "| +0.00 MiB | 1 MiB | met |" in report


def test_growth_after_the_warm_up_fails() -> None:
    report, status = markdown(soak_result(50, leak_mib_per_minute=0.11), "gateway")

    assert status is ExitStatus.FAILED
    assert "| +1.10 MiB | 1 MiB | **missed** |" in report


@pytest.mark.parametrize("minutes", [5, 44])
def test_short_run_neither_passes_nor_fails(minutes: int) -> None:
    report, status = markdown(soak_result(minutes), "gateway")

    assert status is ExitStatus.COULD_NOT_CHECK
    assert "| - | 1 MiB | couldn't check" in report


def test_short_run_still_fails_another_check() -> None:
    result = soak_result(5)
    result.dropped = 1

    _, status = markdown(result, "gateway")

    assert status is ExitStatus.FAILED


def test_run_without_samples_between_faults_does_not_pass() -> None:
    result = soak_result(50)
    result.idle_samples.clear()

    _, status = markdown(result, "gateway")

    assert status is ExitStatus.COULD_NOT_CHECK
