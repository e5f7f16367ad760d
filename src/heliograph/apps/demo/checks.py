# SPDX-License-Identifier: Apache-2.0
"""The ten checks that the demo runs on its observations."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from heliograph.apps.demo.observations import POLL_INTERVAL_S, VALUES

if TYPE_CHECKING:
    from heliograph.apps.collect.intake import Refusal
    from heliograph.apps.demo.observations import Failover, Observations

_MAX_FAILOVER_S: Final = max(3 * POLL_INTERVAL_S, 5.0)
_MAX_LISTED_REJECTIONS: Final = 3
_SIGNALS: Final = {"spans": "traces", "metrics": "metrics", "logs": "logs"}


@dataclass(frozen=True, slots=True)
class Check:
    """A check and its result.

    Attributes:
        topic: A machine-readable name.
        text: A sentence that describes the result, including the measured values.
        kept: Whether the check passed, or None if it was skipped because the telemetry goes to an
            external collector.
    """

    topic: str
    text: str
    kept: bool | None


def checks(scene: Observations) -> list[Check]:
    """Evaluate all checks against the current state."""
    return list(_checks(scene))


def summarize_checks(found: list[Check], *, interrupted: bool = False) -> str:
    """Summarize the checks in one line."""
    passed = sum(check.kept is True for check in found)
    skipped = sum(check.kept is None for check in found)
    total = len(found) - skipped
    skipped_note = f"; {skipped} need the built-in collector" if skipped else ""
    if interrupted:
        return f"Interrupted: {passed} of {total} checks had passed{skipped_note}"
    if passed < total:
        return f"{total - passed} of {total} checks failed{skipped_note}"
    return f"All {total} checks passed{skipped_note}"


def _checks(scene: Observations) -> Iterator[Check]:
    gateways, devices = len(scene.gateways), len(scene.devices)

    peer_count = len(scene.met)
    yield Check(
        "cluster", f"{peer_count} of {gateways} gateways found each other", peer_count == gateways
    )

    yield Check(
        "shares",
        f"The gateways shared {devices} devices; exactly one gateway polled each"
        if scene.was_shared
        else f"No moment was seen when exactly one gateway polled each of the {devices} devices",
        scene.was_shared,
    )

    def telemetry_check(topic: str, text: str, passed: bool) -> Check:
        return Check(topic, text, passed if scene.looking else None)

    expected = {(device, mapping) for device in scene.devices for mapping in VALUES}
    received = {
        key
        for key, series in scene.series.items()
        if series.values and series.unit == (VALUES.get(key[1]) or "")
    }
    yield telemetry_check(
        "values",
        f"{len(received & expected)} of {len(expected)} measured values arrived, with their units",
        received >= expected,
    )
    yield telemetry_check(
        "retry",
        "A device was busy once; one trace shows the failed request and the retry"
        if scene.retry is not None
        else "No trace shows the request that a busy device rejected, and its retry",
        scene.retry is not None,
    )

    raised_everywhere = set.intersection(*scene.alarms.values())
    yield Check(
        "alarm",
        f"A device got too hot; all {gateways} gateways raised the alarm"
        if raised_everywhere
        else f"No alarm was raised on all {gateways} gateways",
        bool(raised_everywhere),
    )
    yield _check_failover(scene.failover)
    yield _check_failback(scene.failover)

    missing = [
        f"{_SIGNALS[kind]} of {name.partition('@')[0]}"
        for kind, senders in scene.senders.items()
        for name in sorted(scene.gateways.keys() - senders)
    ]
    yield telemetry_check(
        "signals",
        f"Missing: {', '.join(missing)}"
        if missing
        else f"Traces, metrics and logs of all {gateways} gateways arrived",
        not missing,
    )
    yield _check_delivery(scene)

    codes = {name: each.code for name, each in scene.gateways.items() if each.code != 0}
    ended = ", ".join(
        f"{name.partition('@')[0]} {'did not stop' if code is None else f'ended with code {code}'}"
        for name, code in codes.items()
    )
    yield Check("end", ended or f"All {gateways} gateways stopped cleanly", not codes)


def _check_failover(failover: Failover | None) -> Check:
    if failover is None:
        return Check("failover", "No gateway was killed yet", False)
    victim, count = failover.victim.partition("@")[0], len(failover.devices)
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
    summaries = [each.summary for each in scene.gateways.values() if each.summary is not None]
    dropped = sum(sum(signal["dropped"].values()) for each in summaries for signal in each.values())
    unreachable = any(signal.get("away") for each in summaries for signal in each.values())
    refused = [each for each in scene.refusals if each.lost]
    if len(summaries) < len(scene.gateways):
        text = "Not every gateway has reported yet what it delivered"
    elif dropped:
        text = f"The gateways dropped {dropped} spans, metric points or log events"
    elif unreachable:
        text = "The collector could not be reached; the gateways keep their data"
    elif refused:
        text = f"The collector refused {_format_rejections(refused)}"
    elif scene.refusals:
        # The sender of such a request was either killed or will retry it.
        text = f"Nothing was dropped; interrupted or delayed: {_format_rejections(scene.refusals)}"
    else:
        text = "Nothing was lost on the way to the collector"
    passed = len(summaries) == len(scene.gateways) and not (dropped or unreachable or refused)
    return Check("dropped", text, passed)


def _format_rejections(refusals: list[Refusal]) -> str:
    suffix = (
        f" and {len(refusals) - _MAX_LISTED_REJECTIONS} more"
        if len(refusals) > _MAX_LISTED_REJECTIONS
        else ""
    )
    return "; ".join(map(str, refusals[:_MAX_LISTED_REJECTIONS])) + suffix
