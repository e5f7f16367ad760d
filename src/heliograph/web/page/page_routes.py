# SPDX-License-Identifier: Apache-2.0
"""The addresses of the live page. A browser asks again and again; nothing holds a worker."""

from __future__ import annotations

import json
import sqlite3
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from heliograph.metrics.shared.folder import FolderError
from heliograph.web.history.deploys import is_gone
from heliograph.web.panels import lasting_file_routes
from heliograph.web.panels.display_data import failed_code
from heliograph.web.routes import HEADERS, Response

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from heliograph.web.history import History
    from heliograph.web.routes import Route, Routes, WebRequest

# How many the page shows of each.
_MOST: Final = {"traces": 200, "kept": 100, "logs": 300, "series": 1000}
_CAPACITIES: Final = {
    "trace": 200,
    "failed": 100,
    "log": 300,
    "series": 1000,
    "head": 1,
    "overview": 1,
}
_NOTHING: Final[Mapping[str, Any]] = {"traces": [], "logs": [], "rest": None}
_LONGEST: Final = 200
_ONLY: Final = "only."
# Milliseconds without news after which a worker is silent, which writes every 10 seconds at least;
# and after which a process elsewhere is gone: by default, it sends its metrics every minute.
_SILENT: Final = 30_000
_AWAY: Final = 90_000
_GONE: Final = (
    "This request is no longer kept. Requests are kept for an hour, failed and slow ones for a day."
)


def page_routes(
    history: History,
    catalogs: Callable[[], Mapping[str, Any]],
    missing_packages: Callable[[], Sequence[str]] = tuple,
    *,
    received: bool = False,
    observed: Callable[[], str] = lambda: "received",
) -> Routes:
    """Make the table of the page's addresses.

    Args:
        history: What the page shows.
        catalogs: Returns those of its browser of catalogs.
        missing_packages: Returns the packages without which libraries are not shown.
        received: Whether the processes may be on other machines, and write when they like.
        observed: Returns whose spans come, which a page without requests explains: those of the
            `libraries`, of `heliograph` alone, of the `application`'s provider, `nothing`, or those
            that are `received`.
    """
    routes = lasting_file_routes("heliograph.web.page", "static")

    def latest(request: WebRequest) -> Response:
        run, _, digits = request.query.get("since", "").partition("-")
        number = int(digits) if digits.isascii() and digits.isdigit() and len(digits) < 16 else 0
        found = history.latest(number, _MOST, _only(request))
        anew = run != found["run"]
        if anew and number:
            found = history.latest(0, _MOST, _only(request))
        lacks = {"missing_packages": missing_packages(), "trouble": history.trouble}
        lacks["observed"] = observed()
        return _json(_news(found, lacks, anew=anew, received=received))

    def trace(request: WebRequest) -> Response:
        found = history.trace(request.query.get("id", ""))
        if found is None:
            return _text(_GONE, 404)
        if found["errors"]:
            found |= {"common": history.in_common(found["id"]), "code": failed_code(found)}
            found["equal"] = history.among_equal(found["id"], _only(request))
        return _json(found)

    def search(request: WebRequest) -> Response:
        text = request.query.get("text", "")[:_LONGEST].strip()
        begin = request.query.get("rest", "")
        found = history.search(text, begin=begin, only=_only(request)) if text else _NOTHING
        return _json(found)

    def metric(request: WebRequest) -> Response:
        return _json(history.metric(request.query.get("name", "")))

    routes["metric"] = metric
    routes["latest"] = latest
    routes["routes"] = lambda request: _json(history.routes(_only(request)))
    routes["changes"] = lambda _: _json(history.changes())
    routes["choices"] = lambda _: _json(history.choices())
    routes["search"] = search
    routes["trace"] = trace
    routes["catalogs.json"] = lambda _: _json(catalogs())
    return {name: _or_why_not(route, history) for name, route in routes.items()}


def _or_why_not(route: Route, history: History) -> Route:
    """Answer, or say why the folder or the disk does not allow it. A browser then asks again."""

    def serve(request: WebRequest) -> Response:
        try:
            _ = history.file
            return route(request)
        except (sqlite3.Error, FolderError) as error:
            said = f"The live page is off: {history.recover(error)}\n"
            return Response(said.encode(), status=503, headers={**HEADERS, "Refresh": "5"})

    return serve


def _only(request: WebRequest) -> Mapping[str, str]:
    """Return the values that the shown requests must have, as in `?only.tenant=nordwind`."""
    given = request.query.items()
    return {name[len(_ONLY) :]: value for name, value in given if name.startswith(_ONLY)}


def _news(
    found: Mapping[str, Any], lacks: Mapping[str, Any], *, anew: bool, received: bool
) -> dict[str, Any]:
    """Return what has changed, as the pages' `Store` takes it."""
    # If the clock is set back, the numbers of changes stay ahead of it.
    now = min(found["number"], time.time_ns() // 1_000_000)
    workers = [_with_state(each, now, received=received) for each in found["workers"]]
    head = {
        "oldest": found["oldest"],
        "now": found["number"],
        "workers": workers,
        "dropped": sum(each["dropped"] for each in workers),
        **lacks,
    }
    return {
        "hello": {"run": found["run"], "anew": anew, "capacities": _CAPACITIES},
        "seen": f"{found['run']}-{found['number']}",
        "items": [
            ["head", "", head],
            ["overview", "", found["overview"]],
            *(["trace", each["id"], each] for each in found["traces"]),
            *(["failed", each["id"], each] for each in found["kept"]),
            *(["series", key, each] for key, each in found["series"]),
            *(["log", str(number), each] for number, each in found["logs"]),
        ],
    }


def _with_state(worker: Mapping[str, Any], now: int, *, received: bool) -> dict[str, Any]:
    """Return a worker with whether it has ended, and whether it lives but says nothing."""
    quiet = now - worker["seen"]
    if received:
        return {**worker, "ended": quiet > _AWAY, "silent": False}
    ended = worker["ended"] or is_gone(worker["name"])
    return {**worker, "ended": ended, "silent": not ended and quiet > _SILENT}


def _json(data: object) -> Response:
    text = json.dumps(data, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    return Response(text.encode(), "application/json", 200, HEADERS)


def _text(text: str, status: int) -> Response:
    return Response(f"{text}\n".encode(), status=status, headers=HEADERS)
