# SPDX-License-Identifier: Apache-2.0
"""The live page's JSON API. Browsers poll it, so that no open connection ties up a worker."""

from __future__ import annotations

import json
import socket
import sqlite3
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from heliograph.metrics.errors import DirectoryError
from heliograph.web._history import History
from heliograph.web._history.deploys import has_exited
from heliograph.web._history.fingerprints import is_bare_status
from heliograph.web._history.metric_sampler import MAX_SERIES_PER_WORKER
from heliograph.web._history.search import Rank
from heliograph.web._panels import versioned_file_routes
from heliograph.web._panels.display_data import failed_code
from heliograph.web._routes import HEADERS, Response, Route, Routes, WebRequest

# The maximum number of items of each kind in a response.
_MAX_ITEMS: Final = {"traces": 200, "kept": 100, "logs": 300, "series": 1000}
_CLIENT_CAPACITIES: Final = {
    "trace": 200,
    "failed": 100,
    "log": 300,
    "series": 1000,
    "head": 1,
    "overview": 1,
}
_EMPTY_SEARCH_RESULT: Final[Mapping[str, Any]] = {"traces": [], "logs": [], "rest": None}
_MAX_QUERY_LENGTH: Final = 200
_RANK_BY_DIGIT: Final = {str(rank): rank for rank in Rank}
_FILTER_PREFIX: Final = "only."
# A live worker writes at least every 10 seconds, so after this long it counts as unresponsive.
_UNRESPONSIVE_AFTER_MS: Final = 30_000
# A remote process exports metrics every minute by default, so after this long it counts as exited.
_REMOTE_TIMEOUT_MS: Final = 90_000
_UNKNOWN_TRACE_MESSAGE: Final = (
    "This request isn't stored on {host}. Another replica may have handled it, or it may have "
    "expired: requests are retained for an hour, failed and slow ones for a day."
)
_OTHER_INSTANCE_MESSAGE: Final = "Another instance of the service responded, on {host}."


def page_routes(
    history: History,
    catalogs: Callable[[], Mapping[str, Any]],
    missing_packages: Callable[[], Sequence[str]] = tuple,
    *,
    received: bool = False,
    observed: Callable[[], str] = lambda: "received",
) -> Routes:
    """Build the page's routing table, without access control.

    Args:
        history: The stored traces, logs and metrics.
        catalogs: Returns the data for the catalog browser.
        missing_packages: Returns the instrumentation packages that should be installed.
        received: Whether the data arrives over OTLP. Its senders may be remote and export on their
            own schedule, which changes how their exit is detected.
        observed: Returns which spans the page receives, for the checklist on an empty page:
            `libraries`, `heliograph` (only its own), `application` (the application's tracer
            provider), `nothing`, or `received`.
    """
    routes = versioned_file_routes("heliograph.web._page", "static")
    host = socket.gethostname()

    def latest(request: WebRequest) -> Response:
        run, _, digits = request.query.get("since", "").partition("-")
        number = int(digits) if digits.isascii() and digits.isdigit() and len(digits) < 16 else 0
        result = history.latest(number, _MAX_ITEMS, _parse_filters(request))
        reset = run != result["run"]
        if reset and number:
            result = history.latest(0, _MAX_ITEMS, _parse_filters(request))
        diagnostics = {"missing_packages": missing_packages(), "trouble": history.trouble}
        diagnostics["observed"] = observed()
        # Data that arrives over OTLP may be from any machine.
        diagnostics["host"] = "" if received else host
        return _json_response(_build_update(result, diagnostics, reset=reset, received=received))

    def trace(request: WebRequest) -> Response:
        result = history.trace(request.query.get("id", ""))
        if result is None:
            return _text_response(_UNKNOWN_TRACE_MESSAGE.format(host=host), 404)
        # If the failure is just a status, any stack trace in the request is that of another error.
        is_status_only = result["possible_cause"] and is_bare_status(result["failure"])
        if (result["errors"] or result["logged"]) and not is_status_only:
            result["code"] = failed_code(result)
        if result["errors"]:
            result["common"] = history.in_common(result["id"])
            result["equal"] = history.among_equal(result["id"], _parse_filters(request))
        # `collect --web` only has a path prefix if that is its token.
        result["url_has_token"] = received and bool(request.root)
        return _json_response(result)

    def search(request: WebRequest) -> Response:
        text = request.query.get("text", "")[:_MAX_QUERY_LENGTH].strip()
        cursor = request.query.get("rest", "")
        min_rank = _RANK_BY_DIGIT.get(request.query.get("rank", ""), Rank.PARTIAL)
        result = (
            history.search(text, begin=cursor, min_rank=min_rank, only=_parse_filters(request))
            if text
            else _EMPTY_SEARCH_RESULT
        )
        return _json_response(result)

    def metric(request: WebRequest) -> Response:
        return _json_response(history.metric(request.query.get("name", "")))

    routes["metric"] = metric
    routes["latest"] = latest
    routes["routes"] = lambda request: _json_response(history.routes(_parse_filters(request)))
    routes["changes"] = lambda _: _json_response(history.changes())
    routes["choices"] = lambda _: _json_response(history.choices())
    routes["search"] = search
    routes["trace"] = trace
    routes["catalogs.json"] = lambda _: _json_response(catalogs())
    return {
        name: _handle_storage_errors(_require_instance(route, history, host), history)
        for name, route in routes.items()
    }


def _require_instance(route: Route, history: History, host: str) -> Route:
    """Wrap a route so that a request whose `instance` names another database gets a 409 response.

    Behind a load balancer, the browser then retries until it reaches the instance that it shows.
    """

    def serve(request: WebRequest) -> Response:
        expected = request.query.get("instance")
        if expected and expected != history.instance_id():
            return _text_response(_OTHER_INSTANCE_MESSAGE.format(host=host), 409)
        return route(request)

    return serve


def _handle_storage_errors(route: Route, history: History) -> Route:
    """Wrap a route so that storage errors become a 503 response, which browsers retry."""

    def serve(request: WebRequest) -> Response:
        try:
            _ = history.file
            return route(request)
        except (sqlite3.Error, DirectoryError) as error:
            message = f"The live page is off: {history.recover(error)}\n"
            return Response(message.encode(), status=503, headers={**HEADERS, "Refresh": "5"})

    return serve


def _parse_filters(request: WebRequest) -> Mapping[str, str]:
    """Return the request filters from query parameters such as `?only.tenant=nordwind`."""
    parameters = request.query.items()
    return {
        name[len(_FILTER_PREFIX) :]: value
        for name, value in parameters
        if name.startswith(_FILTER_PREFIX)
    }


def _build_update(
    result: Mapping[str, Any], diagnostics: Mapping[str, Any], *, reset: bool, received: bool
) -> dict[str, Any]:
    """Build an incremental update in the format of the client-side `Store`."""
    now = time.time_ns() // 1_000_000
    if not received:
        # Compare with the last write, because a full disk keeps every worker from writing.
        now = min(result["number"], now)
    workers = [_add_worker_state(worker, now, received=received) for worker in result["workers"]]
    head = {
        "oldest": result["oldest"],
        "now": result["now"],
        "workers": workers,
        "dropped": sum(worker["dropped"] for worker in workers),
        "max_series_per_process": None if received else MAX_SERIES_PER_WORKER,
        **diagnostics,
    }
    return {
        "hello": {"run": result["run"], "anew": reset, "capacities": _CLIENT_CAPACITIES},
        "seen": f"{result['run']}-{result['number']}",
        "items": [
            ["head", "", head],
            ["overview", "", result["overview"]],
            *(["trace", trace["id"], trace] for trace in result["traces"]),
            *(["failed", trace["id"], trace] for trace in result["kept"]),
            *(["series", key, series] for key, series in result["series"]),
            *(["log", str(number), log] for number, log in result["logs"]),
        ],
    }


def _add_worker_state(worker: Mapping[str, Any], now: int, *, received: bool) -> dict[str, Any]:
    """Add to a worker whether it has exited (`ended`) or is alive but unresponsive (`silent`)."""
    idle_ms = now - worker["seen"]
    if received:
        return {**worker, "ended": idle_ms > _REMOTE_TIMEOUT_MS, "silent": False}
    exited = worker["ended"] or has_exited(worker["name"])
    return {**worker, "ended": exited, "silent": not exited and idle_ms > _UNRESPONSIVE_AFTER_MS}


def _json_response(data: object) -> Response:
    text = json.dumps(data, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    return Response(text.encode(), "application/json", 200, HEADERS)


def _text_response(text: str, status: int) -> Response:
    return Response(f"{text}\n".encode(), status=status, headers=HEADERS)
