# SPDX-License-Identifier: Apache-2.0
"""The page's routes, called without a server."""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from heliograph.web._history import History, Series
from heliograph.web._history.database import connected
from heliograph.web._page.page_routes import page_routes
from heliograph.web._routes import Response, Routes, WebRequest, dispatch
from tests.support.history_samples import build_log, build_span, build_worker


@pytest.fixture
def history(tmp_path: Path) -> History:
    history = History(tmp_path / "page.sqlite")
    series = Series({"name": "shop.load", "from": "1", "attributes": {}}, 1.0)
    history.write(
        [("t1", build_span("a", name="order"))], [build_log(body="late")], build_worker(), [series]
    )
    return history


@pytest.fixture
def routes(history: History) -> Routes:
    return page_routes(history, lambda: {"entries": []})


def get(routes: Routes, path: str, headers: dict[str, str] | None = None, **query: str) -> Response:
    return dispatch(routes, WebRequest("GET", f"/{path}", query=query, headers=headers or {}))


def test_update_only_has_changes_since_the_cursor(routes: Routes, history: History) -> None:
    first = json.loads(get(routes, "latest").body)
    assert first["hello"]["anew"] is True
    assert {topic for topic, _, _ in first["items"]} > {"trace", "log", "series", "head"}

    history.write([("t2", build_span("b", name="payment"))], [], build_worker())
    update = json.loads(get(routes, "latest", since=first["seen"]).body)
    assert update["hello"]["anew"] is False
    assert [key for topic, key, _ in update["items"] if topic == "trace"] == ["t2"]


def test_page_lists_missing_packages(history: History) -> None:
    for packages in ([], ["opentelemetry-instrumentation-flask"]):
        routes = page_routes(history, lambda: {"entries": []}, lambda: packages)  # noqa: B023
        (head,) = [
            item
            for topic, _, item in json.loads(get(routes, "latest").body)["items"]
            if topic == "head"
        ]
        assert head["missing_packages"] == packages


@pytest.mark.parametrize("since", ["other-5", "9" * 40, "-", "x-²", f"other-{'9' * 15}"])
def test_cursor_of_another_database_gets_a_full_update(routes: Routes, since: str) -> None:
    update = json.loads(get(routes, "latest", since=since).body)
    assert update["hello"]["anew"] is True
    assert [key for topic, key, _ in update["items"] if topic == "trace"] == ["t1"]


def test_trace_metric_search_and_catalog_routes_return_stored_data(routes: Routes) -> None:
    def get_json(path: str, **query: str) -> Any:
        return json.loads(get(routes, path, **query).body)

    assert get_json("trace", id="t1")["spans"][0]["name"] == "order"
    assert get_json("metric", name="shop.load")[0][1]["history"] == [1.0]
    assert [trace["id"] for trace in get_json("search", text="order")["traces"]] == ["t1"]
    assert get_json("search", text=" ") == {"traces": [], "logs": [], "rest": None}
    assert get_json("catalogs.json") == {"entries": []}

    unknown = get(routes, "trace", id="t9")
    assert unknown.status == 404
    assert b"Another replica may have handled it" in unknown.body


def test_update_names_the_host_unless_the_data_was_received(history: History) -> None:
    for received, host in ((False, socket.gethostname()), (True, "")):
        update = json.loads(get(page_routes(history, dict, received=received), "latest").body)
        assert update["items"][0][2]["host"] == host


@pytest.mark.parametrize("path", ["latest", "routes", "changes", "choices", "search", "trace"])
def test_request_for_another_instance_gets_409(routes: Routes, path: str) -> None:
    instance = json.loads(get(routes, "latest").body)["hello"]["run"]
    assert get(routes, path, id="t1", instance=instance).status == 200
    assert get(routes, path, id="t1", instance="other").status == 409


def test_matching_etag_gets_304(routes: Routes) -> None:
    first = get(routes, "")
    assert first.content_type.startswith("text/html")
    assert "script-src 'self'" in first.headers["Content-Security-Policy"]
    revalidated = get(routes, "", {"if-none-match": first.headers["ETag"]})
    assert (revalidated.status, revalidated.body) == (304, b"")


def test_assets_are_immutable_but_the_page_is_revalidated(routes: Routes) -> None:
    page = get(routes, "")
    assert page.headers["Cache-Control"] == "no-cache"
    files = re.findall(r'(?:src|href)="([^#"]+)"', page.body.decode())
    assert {url.partition("/")[2] for url in files} > {"app.js", "live.css", "icon.svg"}
    for url in files:
        assert "immutable" in get(routes, url).headers["Cache-Control"]


@pytest.mark.medium
def test_killed_worker_is_reported_as_exited(routes: Routes, history: History) -> None:
    """Its server replaces it, so unlike an unresponsive worker, it needs no warning."""
    killed = subprocess.Popen([sys.executable, "-c", ""])
    killed.wait()
    names = ["shop", "shop:12345678901234567890", f"shop:{killed.pid}", f"shop:{os.getpid()}"]
    for name in names:
        history.write([], [], build_worker(name))

    ((_, _, head),) = [
        item for item in json.loads(get(routes, "latest").body)["items"] if item[0] == "head"
    ]
    ended = {worker["name"]: bool(worker["ended"]) for worker in head["workers"]}
    assert [ended[name] for name in names] == [False, True, True, False]


def test_setting_the_clock_back_does_not_make_a_worker_unresponsive(
    routes: Routes, history: History
) -> None:
    with connected(history.file) as connection:  # as if the clock had been an hour ahead
        connection.execute("UPDATE state SET number = number + 3600000")
    name = f"shop:{os.getpid()}"
    history.write([], [], build_worker(name))
    head = json.loads(get(routes, "latest").body)["items"][0][2]
    assert [worker["silent"] for worker in head["workers"] if worker["name"] == name] == [False]


def test_overview_covers_the_last_hour_even_if_nothing_was_written_since(routes, monkeypatch):
    next_morning_ns = time.time_ns() + 12 * 3600 * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: next_morning_ns)

    items = {topic: item for topic, _, item in json.loads(get(routes, "latest").body)["items"]}

    assert items["overview"]["minutes"] == []
    assert items["head"]["now"] == next_morning_ns // 10**6


def test_only_remote_process_counts_as_exited_once_it_stops_exporting(history, monkeypatch):
    routes = page_routes(history, dict, received=True)
    later_ns = time.time_ns() + 600 * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: later_ns)

    items = {topic: item for topic, _, item in json.loads(get(routes, "latest").body)["items"]}

    assert [worker["ended"] for worker in items["head"]["workers"]] == [True]
