# SPDX-License-Identifier: Apache-2.0
"""`heliograph search` finds the requests and logs that a live page has stored."""

from __future__ import annotations

import functools
import json
import re
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from heliograph._cli import ExitCode
from heliograph.apps.collect import Batch, SpanEvent
from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web import Page
from heliograph.web._history import History
from heliograph.web._history.database import FILE_NAME
from tests.support import history_samples as samples
from tests.support.cli import RunCli
from tests.support.otlp_samples import build_span
from tests.support.processes import run_python
from tests.support.timeouts import WAIT_TIMEOUT_S

# A service with a live page, two orders and a failure.
SERVICE = f"""
import logging
import sys

from opentelemetry import trace

from heliograph import otel, web
from heliograph.web._history.recorder import Recorder

Recorder.exit_timeout = {WAIT_TIMEOUT_S}  # a busy machine may need more than the default second
bridge = otel.configure("none", service_name="shop", auto_instrument=True)
web.wsgi(page=web.Page(directory=sys.argv[1] if sys.argv[1:] else None))
tracer = trace.get_tracer("shop")
for number in (14, 15):
    try:
        attributes = {{"order.id": number}}
        with tracer.start_as_current_span(f"GET /orders/{{number}}", attributes=attributes):
            logging.getLogger("shop").warning("order %s", number)
            if number == 14:
                raise LookupError("no customer")
    except LookupError:
        pass
logging.getLogger("shop").warning("closing")
bridge.shutdown()
"""


@pytest.fixture(scope="module")
def run_service(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Path]:
    """Run the service once for each set of arguments, and return its working directory."""

    @functools.cache
    def run(*arguments: str) -> Path:
        directory = tmp_path_factory.mktemp("service")
        (directory / "tmp").mkdir()
        # The page's default directory depends on both of these variables.
        variables = {"TMPDIR": str(directory / "tmp"), "PYTEST_VERSION": pytest.__version__}
        run_python("-c", SERVICE, *arguments, cwd=directory, **variables)
        return directory

    return run


@pytest.fixture
def service(
    run_service: Callable[..., Path],
    workdir: Path,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
) -> None:
    """Change from `workdir` to the working directory of a service that has exited."""
    has_named_directory = getattr(request, "param", False)
    directory = run_service("kept") if has_named_directory else run_service()
    monkeypatch.chdir(directory)
    monkeypatch.setenv("TMPDIR", str(directory / "tmp"))
    monkeypatch.setattr(tempfile, "tempdir", None)


@pytest.mark.medium
@pytest.mark.usefixtures("service")
@pytest.mark.parametrize("service", [False, True], indirect=True, ids=["default", "named"])
def test_failed_request_shows_its_stack_trace_and_logs(run_cli: RunCli) -> None:
    result = run_cli("search", "--failed")

    assert result.exit_code == ExitCode.OK
    first, *rest = result.output.splitlines()
    assert "GET /orders/14" in first
    assert rest[0] == "  failed: GET /orders/14"
    assert "    LookupError: no customer" in rest
    assert rest[-1].endswith("  order 14")
    assert "/orders/15" not in result.output


@pytest.mark.parametrize("in_span", [False, True])
def test_logged_exception_is_printed_once(run_cli: RunCli, tmp_path: Path, in_span: bool) -> None:
    attributes = {
        "exception.type": "Overdue",
        "exception.stacktrace": "Traceback\nfees.Overdue: 3 days",
    }
    events = [
        (samples.NOW_NS, "exception", {**attributes, "exception.type": "fees.Overdue"})
    ] * in_span
    spans = [("t", samples.build_span("GET /fees", status="error", events=events))]
    logs = [samples.build_log(severity=17, trace_id="t", attributes=attributes)]
    History(tmp_path / FILE_NAME).write(spans, logs, samples.build_worker())

    result = run_cli("search", "--failed", "--directory", str(tmp_path))

    assert result.output.count("    fees.Overdue: 3 days") == 1


@pytest.mark.medium
@pytest.mark.usefixtures("service")
def test_attribute_query_returns_the_matching_request_as_json(run_cli: RunCli) -> None:
    (request,) = json.loads(run_cli("search", "order.id=15", "--json").stdout)["requests"]

    assert (request["name"], request["errors"]) == ("GET /orders/15", 0)
    assert [log["body"] for log in request["logs"]] == ["order 15"]
    assert run_cli("search", "order.id=16").exit_code == ExitCode.FINDINGS


@pytest.mark.medium
@pytest.mark.usefixtures("service")
def test_log_lines_outside_of_requests_are_found(run_cli: RunCli) -> None:
    assert run_cli("search", "closing").output.endswith("  closing\n")
    result = json.loads(run_cli("search", "closing", "--json").stdout)
    assert (result["requests"], [log["body"] for log in result["logs"]]) == ([], ["closing"])
    assert run_cli("search", "closing", "--failed").exit_code == ExitCode.FINDINGS


@pytest.mark.medium
@pytest.mark.usefixtures("service")
def test_results_beyond_the_limit_are_mentioned(run_cli: RunCli) -> None:
    assert "Showing the newest 1." in run_cli("search", "orders", "--limit", "1").stderr
    assert run_cli("search", "orders", "--limit", "2").stderr == ""


@pytest.mark.medium
@pytest.mark.usefixtures("service")
def test_service_is_found_by_its_working_directory(
    monkeypatch: pytest.MonkeyPatch, run_cli: RunCli
) -> None:
    monkeypatch.chdir("tmp")

    assert run_cli("search", "--failed").exit_code == ExitCode.UNREACHABLE
    assert "GET /orders/14" in run_cli("search", "--failed", "--directory", "..").output


def test_collect_page_is_searchable_while_it_runs(
    workdir: Path, monkeypatch: pytest.MonkeyPatch, run_cli: RunCli
) -> None:
    monkeypatch.setenv("TMPDIR", str(workdir))
    monkeypatch.setattr(tempfile, "tempdir", None)
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        page.take(Batch(spans=(build_span("a", name="GET /orders/14"),)))

        assert "GET /orders/14" in run_cli("search", "orders/14").output

    assert run_cli("search", "orders/14").exit_code == ExitCode.UNREACHABLE


def test_missing_page_is_reported_with_a_hint(tmp_path: Path, run_cli: RunCli) -> None:
    result = run_cli("search", "x", "--directory", str(tmp_path))

    assert result.exit_code == ExitCode.UNREACHABLE
    assert "mount a page with heliograph.web.asgi(page=True)" in result.stderr


@pytest.mark.medium
def test_each_result_is_one_line_and_library_frames_are_only_in_json(run_cli, workdir):
    stack = '  File "/site-packages/orm/a.py", line 7, in run\n  File "/srv/a.py", line 1, in f\nE'
    events = [(samples.NOW_NS, "exception", {"exception.stacktrace": stack})]
    request = samples.build_span(
        "a", status="error", attributes={"url.path": "/a\nb"}, events=events
    )
    History(workdir / FILE_NAME).write([("t", request)], [], samples.build_worker())

    text = run_cli("search", "--directory", str(workdir)).output

    assert "/a␊b" in text
    assert "(1 frame of orm)" in text
    assert "orm/a.py:7" not in text
    assert "orm/a.py:7" in run_cli("search", "--directory", str(workdir), "--json").output


@pytest.mark.medium
def test_requests_of_a_pytest_run_are_not_found_outside_of_it(run_cli, workdir, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(workdir))
    History(Page().place() / FILE_NAME).write(
        [("t", samples.build_span("a"))], [], samples.build_worker()
    )
    assert run_cli("search").exit_code == ExitCode.OK

    monkeypatch.delenv("PYTEST_VERSION")

    assert run_cli("search").exit_code == ExitCode.UNREACHABLE


def test_log_record_of_an_unsampled_request_is_found(run_cli, workdir):
    logs = [
        samples.build_log(body="refund denied", trace_id="unsampled"),
        samples.build_log(body="refund granted", trace_id="t"),
    ]
    History(workdir / FILE_NAME).write(
        [("t", samples.build_span("a"))], logs, samples.build_worker()
    )

    result = json.loads(run_cli("search", "refund", "--directory", ".", "--json").stdout)

    assert [log["body"] for log in result["logs"]] == ["refund denied"]
    assert [log["body"] for log in result["requests"][0]["logs"]] == ["refund granted"]


@pytest.mark.medium
def test_log_records_beyond_the_limit_are_not_loaded(run_cli, workdir, monkeypatch):
    logs = [
        samples.build_log(body=f"tick {number}", time=samples.NOW_NS + number * 10**6)
        for number in range(300)
    ]
    request = samples.build_span("tick", start=samples.NOW_NS + 10**9)
    History(workdir / FILE_NAME).write([("t", request)], logs, samples.build_worker())
    loaded = []
    search = History.search

    def recording_search(*args, **kwargs):
        page = search(*args, **kwargs)
        loaded.extend(page["logs"])
        return page

    monkeypatch.setattr(History, "search", recording_search)

    output = run_cli("search", "tick", "--limit", "3", "--directory", ".", "--json").stdout

    result = json.loads(output)
    assert [request["id"] for request in result["requests"]] == ["t"]
    assert [log["body"] for log in result["logs"]] == ["tick 299", "tick 298"]
    assert len(loaded) < len(logs)


def test_timeout_is_not_reported_as_no_matches(run_cli, workdir, monkeypatch):
    monkeypatch.setattr("heliograph._cli.search._SEARCH_TIMEOUT_S", 0.0)
    History(workdir / FILE_NAME).write([("t", samples.build_span("a"))], [], samples.build_worker())

    result = run_cli("search", "--directory", ".")

    assert result.exit_code == ExitCode.TIMEOUT
    assert "incomplete" in result.stderr
    assert "No matches" not in result.stderr


def test_result_of_an_earlier_day_shows_its_date(run_cli, workdir, monkeypatch):
    History(workdir / FILE_NAME).write([("t", samples.build_span("a"))], [], samples.build_worker())
    two_days_later = samples.NOW_NS / 1e9 + 2 * 24 * 3600
    monkeypatch.setattr(time, "time", lambda: two_days_later)

    assert re.match(r"\d{4}-\d\d-\d\d \d\d:", run_cli("search", "--directory", ".").stdout)


@pytest.mark.medium
@pytest.mark.parametrize("stack", [{}, {"exception.stacktrace": "goroutine 1 [running]:"}])
def test_exception_message_is_shown_if_no_stack_trace_contains_it(run_cli, workdir, stack):
    exception = {"exception.type": "*errors.errorString", "exception.message": "sold out", **stack}
    span = build_span("a", status="error", events=(SpanEvent(0, "exception", exception),))

    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        page.take(Batch(spans=(span,)))
        result = run_cli("search", "--failed")

    assert result.stdout.count("*errors.errorString: sold out") == 1


def test_log_record_outside_of_a_request_shows_its_exception(run_cli, workdir):
    exception = {"exception.message": "'sku'", "exception.stacktrace": "job.py:3\nKeyError: 'sku'"}
    log = samples.build_log(body="job failed", attributes=exception)
    History(workdir / FILE_NAME).write([], [log], samples.build_worker())

    lines = run_cli("search", "--directory", ".").stdout.splitlines()

    assert lines[1:] == ["    job.py:3", "    KeyError: 'sku'"]


@pytest.mark.parametrize("count", [500, 601])
def test_long_request_log_reports_its_omitted_records(
    run_cli: RunCli, tmp_path: Path, count: int
) -> None:
    spans = [("t", samples.build_span("GET /import", status="error"))]
    logs = [samples.build_log(body=f"line {number}", trace_id="t") for number in range(count)]
    History(tmp_path / FILE_NAME).write(spans, logs, samples.build_worker())
    command = ("search", "--failed", "--directory", str(tmp_path))

    notices = [line for line in run_cli(*command).output.splitlines() if "omitted" in line]
    (request,) = json.loads(run_cli(*command, "--json").stdout)["requests"]

    assert notices == (["  (101 of 601 log records omitted)"] if count > 500 else [])
    assert (len(request["logs"]), request["log_count"]) == (500, count)
    assert "exact" not in request
