# SPDX-License-Identifier: Apache-2.0
"""`compare_series.py` reports the differences that Prometheus would see, and no others."""

from __future__ import annotations

import sys
from contextlib import ExitStack

import pytest
from prometheus_client import CollectorRegistry, Counter, start_http_server

from tests.support.exporting import run_script
from tests.support.processes import EXAMPLES, run_process

pytestmark = pytest.mark.thorough

SCRIPT = str(EXAMPLES / "compare_series.py")
WITH_PROMETHEUS_CLIENT = """
from prometheus_client import CollectorRegistry, Counter, generate_latest
registry = CollectorRegistry()
Counter("tasks", "", ["exception", "job"], registry=registry).labels("", "mail").inc()
print(generate_latest(registry).decode())
"""
WITH_HELIOGRAPH = """
from heliograph import execute, metrics, otel, web
tasks = metrics.counter("tasks", event="task.ended", tags=["exception", "job"])
otel.configure("none", metrics=[tasks])
execute("task.ended", {}, {"exception": "", "job": "mail"})
print(web.scrape())
"""


@pytest.fixture
def compare(tmp_path):
    """Run the script on two texts. Returns its exit status and the lines of its report."""

    def run(before, after, *options):
        (tmp_path / "before.txt").write_text(before + "\n", "utf-8")
        (tmp_path / "after.txt").write_text(after + "\n", "utf-8")
        arguments = [SCRIPT, "before.txt", "after.txt", *options]
        result = run_process(sys.executable, *arguments, cwd=tmp_path)
        assert "Traceback" not in result.stderr
        return result.returncode, result.stdout.splitlines()

    return run


def test_labels_that_heliograph_omits_or_renames_are_not_losses(compare):
    before = run_script(WITH_PROMETHEUS_CLIENT).stdout
    after = run_script(WITH_HELIOGRAPH).stdout

    status, report = compare(before, after)

    assert 'exception=""' in before
    assert "exception=" not in after
    assert [line for line in report if not line.startswith("new: ")] == []
    assert status == 0


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param('up{error=""} 1', "up 1", id="empty label before"),
        pytest.param("up 1", 'up{error=""} 1', id="empty label after"),
        pytest.param('up{pid="1"} 1\nup{pid="2"} 2', 'up{pid="3"} 3', id="other workers"),
        pytest.param("a_total 1\na_created 5", "a_total 1", id="creation time"),
        pytest.param("process_open_fds 6", "process_open_fds 60", id="process metric"),
        pytest.param("a NaN\nb +Inf", "a NaN\nb +Inf", id="non-finite values"),
        pytest.param("a_total 1000", "a_total 1010", id="within the tolerance"),
    ],
)
def test_equivalent_scrapes_have_an_empty_report(compare, before, after):
    assert compare(before, after) == (0, [])


def test_missing_series_fails(compare):
    assert compare('up{a="x"} 1\nup{a="y"} 0', 'up{a="x"} 1') == (1, ["missing: up{a='y'} 0"])


def test_gauge_whose_name_ends_in_created_is_compared(compare):
    assert compare("up 1\nusers_created 4", "up 1") == (1, ["missing: users_created 4"])


def test_leftover_series_fail_and_are_summarized(compare):
    leftovers = "".join(f'tasks_total{{worker="{number:03}"}} 7\n' for number in range(110))
    current = 'tasks_total{worker="new"} 1'

    status, report = compare(current, leftovers + current)

    assert status == 1
    assert report[0] == "extra: tasks_total{worker='000'} 7"
    assert report[5:] == ["extra: tasks_total and 105 more of its series"]


def test_zero_series_and_new_metrics_are_reported_without_failing(compare):
    status, report = compare('a{b="x"} 1', 'a{b="x"} 1\na{b="y"} 0\ntarget_info 1')

    assert report == ["extra: a{b='y'} 0", "new: target_info (1 series)"]
    assert status == 0


def test_differing_values_are_reported_without_failing(compare):
    assert compare("wait_sum 2", "wait_sum 2000") == (0, ["differs: wait_sum 2 -> 2000"])


def test_zero_tolerance_reports_any_difference(compare):
    assert compare("a 1000", "a 1001", "--tolerance", "0") == (0, ["differs: a 1000 -> 1001"])


@pytest.mark.parametrize("before", ["", "Service Unavailable"])
def test_unusable_scrape_is_an_error_instead_of_a_match(compare, before):
    assert compare(before, "up 1") == (2, [])


def test_urls_of_live_servers_are_scraped():
    urls = []
    with ExitStack() as stack:
        for count in (10, 20):
            registry = CollectorRegistry()
            Counter("tasks", "", registry=registry).inc(count)
            server, _ = start_http_server(0, "127.0.0.1", registry)
            stack.callback(server.server_close)
            stack.callback(server.shutdown)
            urls.append(f"http://127.0.0.1:{server.server_port}/metrics")

        result = run_process(sys.executable, SCRIPT, *urls)

    assert result.stdout == "differs: tasks_total 10 -> 20\n"
