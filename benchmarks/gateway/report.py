# SPDX-License-Identifier: Apache-2.0
"""Compare the results of a soak test with their thresholds, and render a Markdown report.

Leak checks use the stable gateway, which is never killed. Memory growth is the least-squares slope
of its RSS after the warm-up. File descriptors and asyncio tasks are sampled between faults, and the
medians of the first and last third are compared. A check with too little data is reported as
"couldn't check", and the test then neither passes nor fails.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from enum import IntEnum
from statistics import median

from benchmarks.gateway.outcome import SoakResult
from benchmarks.gateway.watching import Sample, processor, slope
from benchmarks.harness import machine
from benchmarks.others import percent

__all__ = ["ExitStatus", "growth", "markdown"]

DISTRIBUTIONS = ("pymodbus", "uvloop", "opentelemetry-sdk")
# A gateway's RSS takes up to this long to level off, because its bounded caches fill and its heap
# grows to hold the garbage between two collections. Each restart of a peer also leaves an incoming
# stream and a few cached membership entries, up to 4,096 per peer or cache.
WARM_UP_S = 1800.0
# Memory growth of the stable gateway per ten minutes, after the warm-up.
MAX_GROWTH_MIB = 1.0
# With less time than this after the warm-up, memory growth is indistinguishable from noise.
MIN_GROWTH_WINDOW_S = 900.0
# Fraction of all expected readings that may be missed without an injected fault.
MAX_UNEXPLAINED_FRACTION = 0.001
# Failover time as (polling periods, seconds). The longer of the two applies.
MAX_FAILOVER = (3, 5.0)
# Tolerance for descriptor and task counts, which vary as connections open and close.
MAX_COUNT_DRIFT = 3
# With fewer samples, a leak is indistinguishable from that variation.
MIN_IDLE_SAMPLES = 30

# Label, measured value, threshold, and whether it was met (None if it couldn't be checked).
_Check = tuple[str, str, str, bool | None]


class ExitStatus(IntEnum):
    """The overall result of a soak test. Status 2 is taken by usage errors."""

    PASSED = 0
    FAILED = 1
    COULD_NOT_CHECK = 3


def growth(samples: Sequence[Sample]) -> float | None:
    """Return the RSS growth after the warm-up in MiB per ten minutes, or None for a short run."""
    warm_up_end = samples[0].at + WARM_UP_S
    if samples[-1].at - warm_up_end < MIN_GROWTH_WINDOW_S:
        return None
    return 600 * slope([(each.at, each.memory) for each in samples if each.at >= warm_up_end])


def _format_growth(growth_mib: float | None) -> str:
    return "-" if growth_mib is None else f"{growth_mib:+.2f} MiB"


def _first_and_last_medians(numbers: Sequence[int]) -> tuple[float, float]:
    """Return the medians of the first and last third of `numbers`."""
    third = max(1, len(numbers) // 3)
    return median(numbers[:third]), median(numbers[-third:])


def _checks(outcome: SoakResult, stable_gateway: str) -> Iterator[_Check]:
    yield ("process crashes", f"{len(outcome.crashes)}", "0", not outcome.crashes)
    messages = outcome.messages
    yield (
        "acknowledged messages lost",
        f"{messages.lost} of {messages.sent}",
        "0",
        not messages.lost and messages.sent > 0,
    )
    yield ("duplicate messages", f"{messages.duplicates}", "0", not messages.duplicates)
    due, delivered = outcome.alarms
    yield (
        "alarms delivered to other gateways",
        f"{delivered} of {due}",
        "all",
        delivered == due > 0,
    )
    emitted, missing = outcome.emitted.total(), outcome.undelivered.total()
    yield (
        "undelivered spans and log events",
        f"{missing} of {emitted}",
        "0",
        not missing and emitted > 0,
    )
    yield ("dropped telemetry items", f"{outcome.dropped}", "0", not outcome.dropped)
    values = outcome.values
    unexplained = values.missed["unexplained"]
    yield (
        "readings missed without a fault",
        f"{unexplained} of {values.due}",
        f"{100 * MAX_UNEXPLAINED_FRACTION:g}%",
        unexplained <= MAX_UNEXPLAINED_FRACTION * values.due and values.read > 0,
    )
    threshold = max(MAX_FAILOVER[0] * outcome.period, MAX_FAILOVER[1])
    slowest = max(values.failovers, default=None)
    yield (
        "maximum failover time (kill to next reading)",
        "none" if slowest is None else f"{slowest:.2f} s",
        f"{threshold:g} s",
        None if slowest is None else slowest <= threshold,
    )
    yield (
        "maximum time that two gateways polled the same device",
        f"{values.longest_overlap:.2f} s",
        f"{outcome.period:g} s",
        # Allow 5% for timer jitter.
        values.longest_overlap <= 1.05 * outcome.period,
    )
    growth_mib = growth(_samples_of(outcome, stable_gateway))
    yield (
        "memory growth per 10 minutes",
        _format_growth(growth_mib),
        f"{MAX_GROWTH_MIB:g} MiB",
        None if growth_mib is None else growth_mib < MAX_GROWTH_MIB,
    )
    descriptors = [files for _, files, _ in outcome.idle_samples]
    tasks = [tasks for _, _, tasks in outcome.idle_samples]
    for label, numbers in (("file descriptors", descriptors), ("asyncio tasks", tasks)):
        if len(numbers) < MIN_IDLE_SAMPLES:
            yield (f"{label} (start, end)", "-", "stable", None)
        else:
            first, last = _first_and_last_medians(numbers)
            met = abs(last - first) <= MAX_COUNT_DRIFT
            yield (f"{label} (start, end)", f"{first:g}, {last:g}", "stable", met)


def _samples_of(outcome: SoakResult, name: str) -> list[Sample]:
    [run] = [each.run for each in outcome.runs if each.name == name]
    return outcome.samples[run]


def markdown(outcome: SoakResult, stable_gateway: str) -> tuple[str, ExitStatus]:
    """Return the report and the overall result."""
    checks = list(_checks(outcome, stable_gateway))
    results = {met for *_, met in checks}
    if False in results:
        status = ExitStatus.FAILED
    elif None in results:
        status = ExitStatus.COULD_NOT_CHECK
    else:
        status = ExitStatus.PASSED
    return "\n".join(_lines(outcome, stable_gateway, checks)) + "\n", status


def _lines(outcome: SoakResult, stable_gateway: str, checks: Sequence[_Check]) -> Iterator[str]:
    environment = ", ".join(f"{name} {text}" for name, text in machine(*DISTRIBUTIONS).items())
    yield "# Gateway soak test"
    yield ""
    yield (
        f"`make soak` ran for {outcome.seconds / 60:g} minutes on {datetime.now(UTC).date()}, with "
        f"seed {outcome.seed}. Environment: {environment}. CPU usage by other processes was "
        f"{percent(outcome.others)}, and the maximum wake-up latency of an idle thread was "
        f"{1000 * outcome.longest_stall:.0f} ms."
    )
    yield ""
    yield "| check | measured | threshold | result |"
    yield "| --- | --- | --- | --- |"
    statuses = {True: "met", False: "**missed**", None: "couldn't check (too little data)"}
    for label, measured, threshold, met in checks:
        yield f"| {label} | {measured} | {threshold} | {statuses[met]} |"
    yield ""
    yield "## Faults and their effects"
    yield ""
    kinds = Counter(each.kind for each in outcome.faults)
    names = {"kill": "gateway kills", "outage": "collector outages", "device": "device faults"}
    summary = ", ".join(f"{kinds[kind]} {name}" for kind, name in names.items())
    yield (
        f"{len(outcome.faults)} faults were injected: {summary}. A kill sends SIGKILL to a gateway "
        "and its messenger (a node that sends numbered messages to the other messengers), and "
        "then restarts both. A failing device returns exception responses, responds slowly or "
        "not at all, sends malformed responses, or drops its connections."
    )
    yield ""
    yield from _details(outcome)
    yield ""
    yield "## Processes"
    yield ""
    yield (
        "| process | lifetime | CPU (% of one core) | RSS (early, end) "
        "| growth per 10 minutes | file descriptors (early, end) |"
    )
    yield "| --- | --- | --- | --- | --- | --- |"
    for run in outcome.runs:
        samples = outcome.samples.get(run.run, [])
        lifetime = samples[-1].at - samples[0].at if len(samples) > 1 else 0.0
        if lifetime < outcome.seconds / 6:
            continue  # too short-lived for meaningful figures
        first, last = samples[len(samples) // 6], samples[-1]
        yield (
            f"| {run.name} | {lifetime / 60:.1f} min | {100 * processor(samples):.1f}% | "
            f"{first.memory:.1f}, {last.memory:.1f} MiB | {_format_growth(growth(samples))} | "
            f"{first.files}, {last.files} |"
        )
    yield ""
    yield (
        "The table lists the processes that ran for at least a sixth of the test. The early "
        "figures were taken after a sixth of each process's lifetime. The memory threshold "
        f"applies to {stable_gateway}, which is never killed. Memory growth excludes a warm-up of "
        f"{WARM_UP_S / 60:g} minutes, and needs another {MIN_GROWTH_WINDOW_S / 60:g} minutes."
    )
    if outcome.crashes:
        yield ""
        yield "## Crashes"
        yield ""
        yield from (f"- {each}" for each in outcome.crashes)


def _details(outcome: SoakResult) -> Iterator[str]:
    messages, values = outcome.messages, outcome.values
    yield (
        f"- Of {messages.sent} acknowledged messages, {messages.received} were received, "
        f"{messages.lost_to_kill} were in flight when their sender or receiver was killed "
        f"(within one second of sending), and {messages.lost} were lost for other reasons."
    )
    missed = ", ".join(f"{count} ({kind})" for kind, count in sorted(values.missed.items()))
    yield (
        f"- Of {values.due} expected readings, {values.read} succeeded, and {values.late} of "
        "those were more than half a period late. Missed readings by cause: "
        f"{missed or 'none'}. A device fault only explains gaps of that device, and a kill only "
        "explains gaps of devices that moved to another gateway."
    )
    if values.unexplained:
        failed = sum(each.failed for each in values.unexplained)
        yield (
            f"- Of the unexplained misses, {failed} were failed polls and the rest were skipped "
            f"polls. {outcome.stalled} occurred while the idle thread was also delayed by more "
            "than half a period."
        )
    emitted = outcome.emitted
    yield (
        f"- The gateways emitted {outcome.events.total()} events. Those that were not killed "
        f"produced {emitted['spans']} spans and {emitted['log events']} log events, of which "
        f"{outcome.undelivered.total()} did not reach the collector."
    )
    lost = outcome.lost_to_kill
    yield (
        f"- Killed gateways lost {lost['spans']} spans and {lost['log events']} log events "
        "that they had not yet exported."
    )
    if outcome.undelivered:
        top = ", ".join(f"{name} {count}" for name, count in outcome.undelivered.most_common(10))
        yield f"- Most frequent undelivered items: {top}."
