# SPDX-License-Identifier: Apache-2.0
"""The ten checks that the demo runs on its observations."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from heliograph.apps._demo.observations import (
    POLL_INTERVAL_S,
    VALUES,
    Failover,
    Observations,
    short_name,
)
lazy from heliograph.apps.collect._intake import Refusal

_MAX_FAILOVER_S: Final = max(3 * POLL_INTERVAL_S, 5.0)
_MAX_LISTED_REJECTIONS: Final = 3
_SIGNALS: Final = {"spans": "traces", "metrics": "metrics", "logs": "logs"}


@dataclass(frozen=True, slots=True)
class Check:
    """A check and its result.

    Attributes:
        topic: A machine-readable name.
        text: A sentence that describes the result, including the measured values.
        passed: Whether the check passed, or None if it was skipped because the telemetry goes to an
            external collector.
    """

    topic: str
    text: str
    passed: bool | None


def checks(scene: Observations) -> list[Check]:
    """Evaluate all checks against the current state."""

    def if_received(check: Check) -> Check:
        """Skip a check of the telemetry if an external collector receives it."""
        return check if scene.receives_telemetry else replace(check, passed=None)

    return [
        _check_cluster(scene),
        _check_sharing(scene),
        if_received(_check_values(scene)),
        if_received(_check_retry(scene)),
        _check_alarm(scene),
        _check_failover(scene.failover),
        _check_failback(scene.failover),
        if_received(_check_signals(scene)),
        _check_delivery(scene),
        _check_shutdown(scene),
    ]


def summarize_checks(results: list[Check], *, interrupted: bool = False) -> str:
    """Summarize the checks in one line."""
    passed = sum(check.passed is True for check in results)
    skipped = sum(check.passed is None for check in results)
    total = len(results) - skipped
    skipped_note = f"; {skipped} need the built-in collector" if skipped else ""
    if interrupted:
        return f"Interrupted: {passed} of {total} checks had passed{skipped_note}"
    if passed < total:
        return f"{total - passed} of {total} checks failed{skipped_note}"
    return f"All {total} checks passed{skipped_note}"


def _check_cluster(scene: Observations) -> Check:
    text = f"{len(scene.met)} of {len(scene.gateways)} gateways found each other"
    return Check("cluster", text, len(scene.met) == len(scene.gateways))


def _check_sharing(scene: Observations) -> Check:
    count = len(scene.devices)
    if scene.was_shared:
        text = f"The gateways shared {count} devices; exactly one gateway polled each"
    else:
        text = f"The gateways never shared the {count} devices so that exactly one polled each"
    return Check("shares", text, scene.was_shared)


def _check_values(scene: Observations) -> Check:
    expected = {(device, mapping) for device in scene.devices for mapping in VALUES}
    received = {
        (device, mapping)
        for (device, mapping), series in scene.series.items()
        if series.values and series.unit == (VALUES.get(mapping) or "")
    }
    count = len(received & expected)
    text = f"{count} of {len(expected)} measured values arrived, with their units"
    return Check("values", text, received >= expected)


def _check_retry(scene: Observations) -> Check:
    if scene.retry is None:
        text = "No trace shows the request that a busy device rejected, and its retry"
    else:
        text = "A device was busy once; one trace shows the failed request and the retry"
    return Check("retry", text, scene.retry is not None)


def _check_alarm(scene: Observations) -> Check:
    count = len(scene.gateways)
    if set.intersection(*scene.alarms.values()):
        return Check("alarm", f"A device got too hot; all {count} gateways raised the alarm", True)
    return Check("alarm", f"No alarm was raised on all {count} gateways", False)


def _check_signals(scene: Observations) -> Check:
    missing = [
        f"{_SIGNALS[kind]} of {short_name(name)}"
        for kind, senders in scene.senders.items()
        for name in sorted(scene.gateways.keys() - senders)
    ]
    if missing:
        return Check("signals", f"Missing: {', '.join(missing)}", False)
    text = f"Traces, metrics and logs of all {len(scene.gateways)} gateways arrived"
    return Check("signals", text, True)


def _check_shutdown(scene: Observations) -> Check:
    problems = []
    for name, gateway in scene.gateways.items():
        if gateway.code is None:
            problems.append(f"{short_name(name)} did not stop")
        elif gateway.code != 0:
            problems.append(f"{short_name(name)} ended with code {gateway.code}")
    text = ", ".join(problems) or f"All {len(scene.gateways)} gateways stopped cleanly"
    return Check("end", text, not problems)


def _check_failover(failover: Failover | None) -> Check:
    if failover is None:
        return Check("failover", "No gateway was killed yet", False)
    victim = short_name(failover.victim)
    count = len(failover.devices)
    return Check(
        "failover",
        f"Gateway {victim} was killed; the others took over {len(failover.taken)} of its {count} "
        f"devices within {failover.took:.2f} s",
        failover.over and failover.took <= _MAX_FAILOVER_S,
    )


def _check_failback(failover: Failover | None) -> Check:
    if failover is None or not failover.ended:
        return Check("return", "The killed gateway did not get its devices back", False)
    overlap = failover.overlap
    handover = f"both polled them for {overlap:.2f} s" if overlap > 0 else f"{-overlap:.2f} s gap"
    return Check(
        "return", f"It restarted and took its devices back ({handover})", overlap <= POLL_INTERVAL_S
    )


def _check_delivery(scene: Observations) -> Check:
    summaries = [
        gateway.summary for gateway in scene.gateways.values() if gateway.summary is not None
    ]
    exports = [export for summary in summaries for export in summary.values()]
    passed = False
    if len(summaries) < len(scene.gateways):
        text = "Not every gateway has reported yet what it delivered"
    elif dropped := sum(sum(export["dropped"].values()) for export in exports):
        text = f"The gateways dropped {dropped} spans, metric points or log events"
    elif any(export.get("unavailable") for export in exports):
        text = "The collector could not be reached"
    elif queued := sum(export.get("queued", 0) for export in exports):
        text = f"The gateways stopped with {queued} spans, metric points or log events unsent"
    elif rejected := [refusal for refusal in scene.refusals if refusal.lost]:
        text = f"The collector refused {_format_rejections(rejected)}"
    elif scene.refusals:
        # The sender of such a request was either killed or will retry it.
        text = f"Nothing was dropped; interrupted or delayed: {_format_rejections(scene.refusals)}"
        passed = True
    else:
        text = "Nothing was lost on the way to the collector"
        passed = True
    return Check("dropped", text, passed)


def _format_rejections(refusals: list[Refusal]) -> str:
    suffix = (
        f" and {len(refusals) - _MAX_LISTED_REJECTIONS} more"
        if len(refusals) > _MAX_LISTED_REJECTIONS
        else ""
    )
    return "; ".join(map(str, refusals[:_MAX_LISTED_REJECTIONS])) + suffix
