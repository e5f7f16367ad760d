# SPDX-License-Identifier: Apache-2.0
"""The addresses of the page, asked without a server."""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from heliograph.web.history import History, Series
from heliograph.web.history.database import connected
from heliograph.web.page.page_routes import page_routes
from heliograph.web.routes import Response, Routes, WebRequest, dispatch
from tests.support.history_samples import build_log, build_span, build_worker


@pytest.fixture
def history(tmp_path: Path) -> History:
    made = History(tmp_path / "page.sqlite")
    number = Series({"name": "shop.load", "from": "1", "attributes": {}}, 1.0)
    made.write(
        [("t1", build_span("a", name="order"))], [build_log(body="late")], build_worker(), [number]
    )
    return made


@pytest.fixture
def routes(history: History) -> Routes:
    return page_routes(history, lambda: {"entries": []})


def get(routes: Routes, path: str, headers: dict[str, str] | None = None, **query: str) -> Response:
    return dispatch(routes, WebRequest("GET", f"/{path}", query=query, headers=headers or {}))


def test_news_are_what_has_come_since(routes: Routes, history: History) -> None:
    first = json.loads(get(routes, "latest").body)
    assert first["hello"]["anew"] is True
    assert {topic for topic, _, _ in first["items"]} > {"trace", "log", "series", "head"}

    history.write([("t2", build_span("b", name="payment"))], [], build_worker())
    news = json.loads(get(routes, "latest", since=first["seen"]).body)
    assert news["hello"]["anew"] is False
    assert [key for topic, key, _ in news["items"] if topic == "trace"] == ["t2"]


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
def test_a_page_that_saw_another_file_gets_everything(routes: Routes, since: str) -> None:
    news = json.loads(get(routes, "latest", since=since).body)
    assert news["hello"]["anew"] is True
    assert [key for topic, key, _ in news["items"] if topic == "trace"] == ["t1"]


def test_a_trace_a_metric_and_a_search(routes: Routes) -> None:
    def ask(path: str, **query: str) -> Any:
        return json.loads(get(routes, path, **query).body)

    assert ask("trace", id="t1")["spans"][0]["name"] == "order"
    assert ask("metric", name="shop.load")[0][1]["history"] == [1.0]
    assert [each["id"] for each in ask("search", text="order")["traces"]] == ["t1"]
    assert ask("search", text=" ") == {"traces": [], "logs": [], "rest": None}
    assert ask("catalogs.json") == {"entries": []}

    gone = get(routes, "trace", id="t9")
    assert gone.status == 404
    assert b"Another replica may have handled it" in gone.body


def test_update_names_the_host_unless_the_data_was_received(history: History) -> None:
    for received, host in ((False, socket.gethostname()), (True, "")):
        update = json.loads(get(page_routes(history, dict, received=received), "latest").body)
        assert update["items"][0][2]["host"] == host


@pytest.mark.parametrize("path", ["latest", "routes", "changes", "choices", "search", "trace"])
def test_request_for_another_instance_gets_409(routes: Routes, path: str) -> None:
    instance = json.loads(get(routes, "latest").body)["hello"]["run"]
    assert get(routes, path, id="t1", instance=instance).status == 200
    assert get(routes, path, id="t1", instance="other").status == 409


def test_files_are_sent_once(routes: Routes) -> None:
    first = get(routes, "")
    assert first.content_type.startswith("text/html")
    assert "script-src 'self'" in first.headers["Content-Security-Policy"]
    again = get(routes, "", {"if-none-match": first.headers["ETag"]})
    assert (again.status, again.body) == (304, b"")


def test_a_browser_keeps_the_files_but_asks_for_the_page(routes: Routes) -> None:
    page = get(routes, "")
    assert page.headers["Cache-Control"] == "no-cache"
    files = re.findall(r'(?:src|href)="([^#"]+)"', page.body.decode())
    assert {each.partition("/")[2] for each in files} > {"app.js", "live.css", "icon.svg"}
    for each in files:
        assert "immutable" in get(routes, each).headers["Cache-Control"]


def test_a_killed_worker_is_no_silent_one(routes: Routes, history: History) -> None:
    """Its server replaces it. One that lives and says nothing is in trouble."""
    killed = subprocess.Popen([sys.executable, "-c", ""])
    killed.wait()
    names = ["shop", "shop:12345678901234567890", f"shop:{killed.pid}", f"shop:{os.getpid()}"]
    for name in names:
        history.write([], [], build_worker(name))

    ((_, _, head),) = [
        item for item in json.loads(get(routes, "latest").body)["items"] if item[0] == "head"
    ]
    ended = {each["name"]: bool(each["ended"]) for each in head["workers"]}
    assert [ended[name] for name in names] == [False, True, True, False]


def test_no_worker_is_silent_because_the_clock_was_set_back(
    routes: Routes, history: History
) -> None:
    with connected(history.file) as connection:  # as it is left by a clock that was an hour ahead
        connection.execute("UPDATE state SET number = number + 3600000")
    name = f"shop:{os.getpid()}"
    history.write([], [], build_worker(name))
    head = json.loads(get(routes, "latest").body)["items"][0][2]
    assert [each["silent"] for each in head["workers"] if each["name"] == name] == [False]
