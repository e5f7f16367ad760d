# SPDX-License-Identifier: Apache-2.0
"""Dashboards and alerts find metrics of every unit in a real VictoriaMetrics that receives OTLP."""

from __future__ import annotations

import json
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from benchmarks.gateway.database import Database
from heliograph import Telemetry, otel
from heliograph._tools.generators import alerts, vmui
from heliograph.catalog import load_document
from tests.support.dashboards import detail_targets, expand_variables
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

CATALOG = """
catalog: room
version: 1.0.0
brief: Rooms
fields:
  co2: {type: float, unit: "[ppm]", brief: Carbon dioxide}
  heat: {type: float, unit: kW.h, brief: Heat}
  flow: {type: float, unit: "{litre}/s", brief: Flow}
  share: {type: float, unit: "1", brief: Share}
  wait: {type: float, unit: s, brief: Wait}
events: {room.measured: {brief: Measured, measurements: [co2, heat, flow, share, wait]}}
metrics:
"""
METRICS = (
    ("air", "last_value", "co2", ""),
    ("air.mean", "summary", "co2", ""),
    ("air.spread", "histogram", "co2", ", quantile: 0.9"),
    ("heat", "sum", "heat", ""),
    ("second.flow", "last_value", "flow", ""),
    ("share", "last_value", "share", ""),
    ("share.sum", "sum, monotonic: false", "share", ""),
    ("wait", "histogram, buckets: exponential", "wait", ", quantile: 0.9"),
)


@pytest.fixture
def run_query(
    foreign_tool: Callable[[str, str], Path], tmp_path: Path
) -> Iterator[Callable[[str], list[object]]]:
    """Provide a function that queries a database that has received two exports."""
    foreign_tool("victoria-metrics", "victoria-metrics")

    path = tmp_path / "room.yaml"
    path.write_text(
        CATALOG
        + "".join(
            f"  room.{name}: {{brief: X, instrument: {instrument}, event: room.measured, "
            f"measurement: {measurement}, alert: {{above: 0{quantile}}}}}\n"
            for name, instrument, measurement, quantile in METRICS
        )
    )
    telemetry = Telemetry()
    naming = "-opentelemetry.usePrometheusNaming"
    with Database(tmp_path / "data", naming, "-search.latencyOffset=1ms") as database:
        bridge = otel.configure(
            database.endpoint, catalogs=str(path), signals=["metrics"], telemetry=telemetry
        )
        for value in (1.0, 2.0, 1.0, 2.0):
            measured = dict.fromkeys(("co2", "heat", "flow", "share"), value)
            telemetry.execute("room.measured", {**measured, "wait": 0.37})  # always in one bucket
            assert bridge.flush()
        bridge.shutdown()

        def run_query(query: str) -> list[object]:
            # The default time is a whole second, which may be before the last export.
            asked = urllib.parse.urlencode({"query": query, "time": f"{time.time():.3f}"})
            url = f"http://127.0.0.1:{database.port}/api/v1/query?{asked}"
            with urllib.request.urlopen(url, timeout=WAIT_TIMEOUT_S) as answer:
                found: list[object] = json.load(answer)["data"]["result"]
            return found

        # Flush before the first query, because an empty result would be cached for ten seconds.
        flush_url = f"http://127.0.0.1:{database.port}/internal/force_flush"
        urllib.request.urlopen(flush_url, timeout=WAIT_TIMEOUT_S).close()
        # A histogram has three names.
        names = 'count by (__name__) ({__name__=~"room_.*"})'
        wait_until(lambda: len(run_query(names)) == len(METRICS) + 2 * 3)
        yield run_query


def test_every_panel_and_alert_query_returns_data(
    run_query: Callable[[str], list[object]], tmp_path: Path
) -> None:
    document = load_document(tmp_path / "room.yaml")
    queries = [expand_variables(each["expr"], 300) for each in detail_targets(document)]
    for row in json.loads(vmui.render(document))["rows"]:
        queries += [query for panel in row["panels"] for query in panel["expr"]]
    for metric in document.metrics.values():
        assert metric.alert is not None
        queries.append(alerts.expression(metric, metric.alert, document))

    assert [query for query in queries if not run_query(query)] == []
    assert len(queries) > 3 * len(METRICS)
