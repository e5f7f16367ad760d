# SPDX-License-Identifier: Apache-2.0
"""Traces and log events as the panels show them: plain data of limited size."""

from __future__ import annotations

import hashlib
import math
from typing import TYPE_CHECKING, Any, Final

from heliograph.plain import Limits, pairs, plain, rendered
from heliograph.web.panels.stack_traces import failed_line_first, folded, has_own_frames

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from heliograph.plain import Plain

# Our choices: as much as a page has room for.
_LIMITS: Final = Limits(depth=3, items=24, text=400, nodes=64)
_SPANS: Final = 200
_EVENTS: Final = 8
_EXACT: Final = 2**53
_STACKTRACE: Final = "exception.stacktrace"
_KEY: Final = 400
# Attributes that number attempts, and the least value that is a further one. The second is
# OpenTelemetry's own.
_AGAIN: Final = {"modboss.attempt.number": 2, "http.request.resend_count": 1}


def span(
    span_id: str,
    parent_id: str | None,
    *,
    name: str,
    kind: str,
    sender: str,
    start: int,
    end: int,
    status: str,
    message: str = "",
    attributes: Mapping[str, Any],
    events: Iterable[tuple[int, str, Mapping[str, Any]]] = (),
    links: int = 0,
) -> dict[str, Any]:
    """Return a span; its times in nanoseconds since 1970.

    A span whose attributes name a further attempt is a retry.
    """
    return {
        "id": span_id,
        "parent": parent_id,
        "name": name[:120],
        "kind": kind,
        "from": sender[:80],
        "start": start,
        "took": end - start,
        "status": status,
        "message": message[:400],
        "retry": any(_reaches(attributes.get(key), least) for key, least in _AGAIN.items()),
        "attributes": _attributes(attributes),
        "events": [
            {"at": time, "name": what[:120], "attributes": _attributes(about)}
            for time, what, about in list(events)[:_EVENTS]
        ],
        "links": links,
    }


def trace(
    trace_id: str,
    spans: Collection[Mapping[str, Any]],
    whole: Callable[[Mapping[str, Any]], Mapping[str, Any]] = dict,
) -> dict[str, Any]:
    """Return a trace with its spans, the earliest first; times are nanoseconds since its start.

    A failed span counts as an error. If the spans are outlines, `whole` completes the shown ones.
    """
    ordered = sorted(spans, key=lambda each: (each["start"], -each["took"]))
    begin = ordered[0]["start"]
    known = {each["id"] for each in ordered}
    first = next((each for each in ordered if each["parent"] not in known), ordered[0])
    return {
        "id": trace_id,
        "at": begin // 1_000_000,
        "took": max(each["start"] + each["took"] for each in ordered) - begin,
        "name": first["name"],
        "from": first["from"],
        "errors": sum(each["status"] == "error" for each in ordered),
        "retries": sum(each["retry"] for each in ordered),
        "count": len(ordered),
        "spans": [
            {
                **each,
                "start": each["start"] - begin,
                "events": [{**event, "at": event["at"] - begin} for event in each["events"]],
            }
            for each in _most_telling(ordered, whole)
        ],
    }


def _most_telling(
    ordered: Sequence[Mapping[str, Any]], whole: Callable[[Mapping[str, Any]], Mapping[str, Any]]
) -> Sequence[Mapping[str, Any]]:
    """Return as many spans as the page shows: failed ones with their parents, then the earliest.

    Equal neighbours give way to other spans. The last one that is shown of them has `more`: how
    many follow it, and the time that these took.
    """
    if len(ordered) <= _SPANS:
        return [whole(each) for each in ordered]
    by_id = {each["id"]: each for each in ordered}
    chosen: set[str] = set()
    for failed in (each for each in ordered if each["status"] == "error"):
        around: Mapping[str, Any] | None = failed
        while around is not None and around["id"] not in chosen and len(chosen) < _SPANS:
            chosen.add(around["id"])
            around = by_id.get(around["parent"])
    runs: list[list[Mapping[str, Any]]] = []
    latest: dict[str | None, list[Mapping[str, Any]]] = {}
    rank: dict[str, int] = {}
    for each in ordered:
        if each["id"] in chosen:
            latest.pop(each["parent"], None)
            continue
        run = latest.get(each["parent"])
        if run is None or run[0]["name"] != each["name"]:
            run = latest[each["parent"]] = []
            runs.append(run)
        rank[each["id"]] = max(len(run), rank.get(each["parent"], 0))  # none without its parent
        run.append(each)
    chosen.update(sorted(rank, key=rank.__getitem__)[: _SPANS - len(chosen)])
    found = {each["id"]: whole(each) for each in ordered if each["id"] in chosen}
    for run in runs:
        shown = sum(each["id"] in chosen for each in run)
        if 0 < shown < len(run):
            more = {"count": len(run) - shown, "took": sum(each["took"] for each in run[shown:])}
            last = run[shown - 1]["id"]
            found[last] = {**found[last], "more": more}
    return list(found.values())


def failed_code(found: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return the stack trace of a trace's failure, with the failed line first.

    Of several, it is the innermost one that has the failure's exception and the application's
    frames. A framework that answers a failure itself may have it in a log record alone.
    """
    spans = sorted(found["spans"], key=lambda each: each["status"] == "error")
    told = [*found["logs"], *(event for each in spans for event in each["events"])]
    failure = found.get("failure", "")
    stacks = [
        (failure.startswith(f"{raised.get('exception.type')}: "), stack)
        for raised in (each["attributes"] for each in reversed(told))
        if isinstance(stack := raised.get(_STACKTRACE), str)
    ]
    fitting = [stack for fits, stack in stacks if fits] or [stack for _, stack in stacks] or [""]
    return failed_line_first(next(filter(has_own_frames, fitting), fitting[0]))


def log(
    *,
    time: int,
    severity: int,
    name: str,
    body: object,
    sender: str,
    attributes: Mapping[str, Any],
    trace_id: str | None,
    span_id: str | None,
) -> dict[str, Any]:
    """Return a log record; its time in milliseconds since 1970."""
    return {
        "at": time // 1_000_000,
        "severity": severity,
        "name": name[:120],
        "body": _exact(plain(body, _LIMITS)),
        "from": sender[:80],
        "attributes": _attributes(attributes),
        "trace": trace_id,
        "span": span_id,
    }


def series_key(data: Mapping[str, Any]) -> str:
    """Return what no other series of a metric has, in words that can be searched for.

    Two libraries may use one name for a metric, so the library's is a part of it.
    """
    parts = (data["from"], data["name"], rendered(data["attributes"]), data.get("scope"))
    key = "|".join(filter(None, parts))
    return key if len(key) <= _KEY else key[:_KEY] + hashlib.sha256(key.encode()).hexdigest()


def finite(value: float | None) -> float | None:
    """Return a finite number; None for any other."""
    return value if value is not None and math.isfinite(value) else None


def attributes(found: Mapping[str, Any]) -> dict[str, Plain]:
    """Attributes as plain data, cut if there are too many or if they are too long."""
    made = {key: _exact(value) for key, value in pairs(found, _LIMITS).items()}
    trace = found.get(_STACKTRACE)
    if isinstance(trace, str):
        made[_STACKTRACE] = folded(trace)
    return made


_attributes: Final = attributes


def _reaches(value: object, least: int) -> bool:
    return isinstance(value, int) and value >= least


def _exact(value: Plain) -> Plain:
    """Return a value with large integers as texts: a browser would round them."""
    if isinstance(value, int) and abs(value) > _EXACT:
        return str(value)
    if isinstance(value, list):
        return [_exact(each) for each in value]
    if isinstance(value, dict):
        return {key: _exact(each) for key, each in value.items()}
    return value
