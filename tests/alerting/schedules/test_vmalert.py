# SPDX-License-Identifier: Apache-2.0
"""A real vmalert remembers jobs, although it adds its external labels to what it records."""

import json
import subprocess
import time
import urllib.request
from contextlib import contextmanager

import pytest
import yaml

from heliograph._tools.generators import alerts
from heliograph.catalog._loading.loader import load_text
from tests.support.metric_stores import run_store
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CATALOG = """
catalog: mill
version: 1.0.0
brief: Jobs
fields: {task: {type: string, brief: Task}}
spans:
  mill.task:
    brief: A task
    metadata: [task]
    schedule: {keep: {task: 'dump {{ "all'}, every: 1d, grace: 5m, retired: RETIRED}
"""
TASK = 'dump {{ "all'
# The first service lacks the evaluator's label `cluster`, and the others contradict it.
PLAIN = {"service_name": "mill"}
NORTH = {"service_name": "mill (a+b)", "cluster": "north"}
SOUTH = {"service_name": "mill (a+b)", "cluster": "south"}


def write_run(store, service, age_s, error=""):
    """Store the export of a run that started and ended `age_s` seconds ago."""
    time_s = int(time.time()) - age_s
    labels = service | {"mill_task": TASK, "service_instance_id": str(time_s)}
    values = {(time_s - store.start_s) / 60: time_s}
    start = {"__name__": "mill_task_last_start_seconds"}
    end = {"__name__": "mill_task_last_end_seconds", "error_type": error}
    store.write([(labels | start, values), (labels | end, values)])


def request(url, body=None):
    with urllib.request.urlopen(url, body, timeout=WAIT_TIMEOUT_S) as response:
        return response.read()


@contextmanager
def run_vmalert(executable, store, directory, replica, retired="{}"):
    """Yield a function that waits until exactly the given services have a firing alert."""
    rules = yaml.safe_load(alerts.render(load_text(CATALOG.replace("RETIRED", retired))))
    (directory / "rules.yaml").write_text(yaml.safe_dump(rules))
    address = f"127.0.0.1:{free_port()}"
    options = [
        "-rule=rules.yaml",
        f"-httpListenAddr={address}",
        f"-datasource.url={store.url}",
        f"-remoteWrite.url={store.url}",
        "-remoteWrite.flushInterval=200ms",
        "-notifier.blackhole",
        "-evaluationInterval=1s",
        "-rule.evalDelay=0s",
        "-external.label=cluster=central",
        f"-external.label=replica={replica}",
        "-loggerLevel=ERROR",
    ]
    descriptions = []

    def has_alerts(services):
        request(f"{store.url}/internal/force_flush")
        try:
            [group] = json.loads(request(f"http://{address}/api/v1/rules"))["data"]["groups"]
        except OSError, ValueError:  # vmalert is still starting
            return False
        assert [rule["lastError"] for rule in group["rules"] if rule["lastError"]] == []
        active = group["rules"][-1].get("alerts", [])
        descriptions[:] = [alert["annotations"]["description"] for alert in active]
        return len(active) == len(services) and all(
            any(_is_for(alert, service) for alert in active) for service in services
        )

    with subprocess.Popen([executable, *options], cwd=directory) as process:

        def wait_for_alerts(*services):
            wait_until(
                lambda: has_alerts(services),
                timeout=3 * WAIT_TIMEOUT_S,
                interval=0.3,
                process=process,
                describe=lambda: descriptions,
            )

        try:
            yield wait_for_alerts
        finally:
            process.kill()


def _is_for(alert, service):
    return (
        # A pending alert would expire in Alertmanager, and be reported as resolved.
        alert["state"] == "firing"
        and alert["labels"]["service_name"] == service["service_name"]
        # vmalert renames a label that its external labels overwrite.
        and alert["labels"].get("exported_cluster") == service.get("cluster")
        and alert["annotations"]["description"].startswith("A run has failed")
    )


def test_alerts_outlast_their_samples_until_success_or_retirement(foreign_tool, tmp_path):
    vmalert = foreign_tool("vmalert", "victoria-metrics")
    database = foreign_tool("victoria-metrics", "victoria-metrics")
    with run_store(database, tmp_path, "-search.latencyOffset=0s") as store:
        for service in (PLAIN, NORTH, SOUTH):
            write_run(store, service, 7200)
            write_run(store, service, 3600, "OSError")
        with run_vmalert(vmalert, store, tmp_path, "a") as wait_for_alerts:
            wait_for_alerts(PLAIN, NORTH, SOUTH)

        delete = f"{store.url}/api/v1/admin/tsdb/delete_series"
        request(delete, b'match[]={__name__=~"mill_.*"}')
        with run_vmalert(vmalert, store, tmp_path, "b") as wait_for_alerts:
            wait_for_alerts(PLAIN, NORTH, SOUTH)
            write_run(store, NORTH, 1)
            wait_for_alerts(PLAIN, SOUTH)

        retired = "{service_name: mill (a+b)}"
        with run_vmalert(vmalert, store, tmp_path, "c", retired) as wait_for_alerts:
            wait_for_alerts(PLAIN)
            write_run(store, PLAIN, 1)
            wait_for_alerts()
