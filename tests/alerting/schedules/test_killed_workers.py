# SPDX-License-Identifier: Apache-2.0
"""The guide's recipe for counting killed workers, with the readings of real workers."""

import json
import re
from collections import defaultdict

import pytest
import yaml

from tests.alerting.schedules.evaluators import Group, run_evaluator
from tests.alerting.schedules.recording import parse_samples
from tests.support.exporting import run_script
from tests.support.metric_stores import STORES
from tests.support.processes import REPOSITORY

pytestmark = pytest.mark.slow

PAGE = (REPOSITORY / "docs/opentelemetry/multiprocess.md").read_text("utf-8")
FILES = dict(re.findall(r"(?ms)^```yaml\n# (\S+)\n(.*?)^```", PAGE))
MINUTES = 45
FIRST_DEATH_MINUTE = 20
DEATH_COUNT = 10

# Prints one reading for each minute. Two workers are always busy, one is stuck in a task, and
# another is recycled every minute or, for a while, killed.
SUPERVISOR = f"""
import json, os, signal, time
from heliograph import catalog, otel, span, web

def start_worker(work):
    if pid := os.fork():
        return pid
    work()
    os._exit(0)

def run_task(action=lambda: None):
    with span("tasks.run"):
        action()

def stay_busy():
    while True:
        run_task(lambda: time.sleep(0.001))

def die():
    os.kill(os.getpid(), signal.SIGKILL)

with otel.configure("none", catalogs=catalog.load("tasks.yaml"), multiprocess_dir="shared"):
    page = web.wsgi()
    workers = [*map(start_worker, (stay_busy, stay_busy, lambda: run_task(signal.pause)))]
    try:
        for minute in range({MINUTES}):
            is_killed = 0 <= minute - {FIRST_DEATH_MINUTE} < {DEATH_COUNT}
            os.waitpid(start_worker((lambda: run_task(die)) if is_killed else run_task), 0)
            request = dict(REQUEST_METHOD="GET", PATH_INFO="/metrics", QUERY_STRING="")
            print(json.dumps(b"".join(page(request, lambda *_: None)).decode()), flush=True)
    finally:
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
"""


@pytest.fixture(scope="module")
def series(tmp_path_factory):
    directory = tmp_path_factory.mktemp("workers")
    (directory / "tasks.yaml").write_text(FILES["tasks.yaml"])
    values = defaultdict(dict)
    for minute, line in enumerate(run_script(SUPERVISOR, cwd=directory).stdout.splitlines()):
        for labels, value in parse_samples(json.loads(line)):
            if labels["__name__"].startswith("tasks_"):
                values[frozenset(labels.items())][minute] = value
    return [(dict(labels), by_minute) for labels, by_minute in values.items()]


@pytest.mark.parametrize("database", STORES)
def test_rule_fires_for_killed_workers_only(series, database, foreign_tool, tmp_path):
    rules = yaml.safe_load(FILES["rules.yaml"])["groups"][0]["rules"]

    with run_evaluator(database, foreign_tool, tmp_path) as evaluator:
        [alerts] = evaluator.evaluate([Group(rules, 60, MINUTES, series)])

    assert min(alert.time_s for alert in alerts) >= (FIRST_DEATH_MINUTE + 5) * 60
    assert max(alert.time_s for alert in alerts) == (MINUTES - 1) * 60
