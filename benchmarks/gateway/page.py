# SPDX-License-Identifier: Apache-2.0
"""Render the results of a gateway load test as a Markdown report."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

from benchmarks.others import percent

__all__ = ["page"]


def page(found: Mapping[str, Any]) -> str:
    """Render the document that `python -m benchmarks.gateway --json` prints as Markdown."""
    return "\n".join(_lines(found)) + "\n"


def _lines(found: Mapping[str, Any]) -> Iterator[str]:
    facts = ", ".join(f"{name} {text}" for name, text in found["machine"].items())
    first, last = found["memory"]
    received = ", ".join(f"{count} {name}" for name, count in found["received"].items())
    yield "# Gateway load test"
    yield ""
    yield (
        f"`make load` ran for {found['minutes']:.3g} minutes on {datetime.now(UTC).date()}, after "
        f"a warm-up of {found['warm_up_minutes']:.2g} minutes. Environment: {facts}. CPU used by "
        f"other processes: {percent(found['others'])}. The maximum scheduling delay of an idle "
        f"thread was {1000 * found['longest_stall']:.0f} ms. {_nice(found['nice'])}"
    )
    yield ""
    yield "| case | measured | threshold | result |"
    yield "| --- | --- | --- | --- |"
    for row in found["thresholds"]:
        verdict = "met" if row["met"] else "**missed**"
        unit = row["unit"]
        measured = f"{row['ours']:.2f}" if unit else f"{row['ours']:g}"
        threshold = f"{row['threshold']:g} {unit}"
        if row["ratio"] is not None:
            measured, unit = f"{row['ratio']:.2f}", f"times {row['baseline']}"
            threshold = f"{row['threshold']:g}"
        yield f"| {row['case']} | {measured} {unit} | {threshold} | {verdict} |"
    yield ""
    yield (
        "One `heliograph gateway` process polls simulated devices in another process, which "
        "respond immediately with new values every time. The benchmark receives and decodes "
        "everything that is exported over OTLP, and a poll only counts if its span was received."
    )
    yield ""
    yield (
        f"- Of {found['expected']} scheduled polls, {found['readings']} succeeded and "
        f"{found['failed']} failed. Including the warm-up, the gateway's own metrics reported "
        f"{found['periods_left_out']} skipped polls, {found['values']} value changes and a "
        f"maximum polling lag of {1000 * found['longest_lag']:.0f} ms."
    )
    yield f"- Received between startup and shutdown: {received}."
    yield (
        f"- After the warm-up, memory (RSS) went from {first:.1f} to {last:.1f} MiB, "
        f"open file descriptors from {found['descriptors'][0]} to {found['descriptors'][1]}, and "
        f"threads from {found['threads'][0]} to {found['threads'][1]}."
    )


def _nice(value: int) -> str:
    if not value:
        return "All processes ran at the default priority."
    return f"The nice value of all processes was {value}."
