# SPDX-License-Identifier: Apache-2.0
"""Dashboards have data in a real Prometheus that holds one sample a minute.

Grafana itself isn't run: the tests substitute its variables as its documentation specifies.
"""

from __future__ import annotations

import json
import re
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph.catalog._model import Document
from tests.support.dashboards import detail_targets, expand_variables
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until
from tests.tools.generators.support import Promtool

pytestmark = pytest.mark.thorough

EXPORT_INTERVAL_S = 60
DEFAULT_SCRAPE_INTERVAL_S = 15
START_S = 1_766_001_600
SAMPLES = 10
SELECTOR_PATTERN = re.compile(r'\w+(?=\{job=~)|(?<=__name__=~")\w+')


def interpolate(target: dict[str, Any]) -> str:
    """Return the query that Grafana sends in the default view, where the step is at its minimum."""
    interval_s = DEFAULT_SCRAPE_INTERVAL_S
    if "interval" in target:
        interval_s = 60 * int(target["interval"].removesuffix("m"))
    return expand_variables(target["expr"], 4 * interval_s)


def render_samples(document: Document) -> str:
    """Return an increasing series for each name that the dashboard selects, in OpenMetrics."""
    expressions = " ".join(target["expr"] for target in detail_targets(document))
    lines = []
    for name in sorted(set(SELECTOR_PATTERN.findall(expressions))):
        for bucket in (',le="1"', ',le="+Inf"') if name.endswith("_bucket") else ("",):
            lines += [
                f'{name}{{job="shop"{unit}{bucket}}} {number + 1} '
                f"{START_S + number * EXPORT_INTERVAL_S}"
                for unit in ("", ',gateway_device_unit="V"')
                for number in range(SAMPLES)
            ]
    return "\n".join([*lines, "# EOF\n"])


@pytest.fixture
def has_data(
    bundled_catalog: Document,
    promtool: Promtool,
    foreign_tool: Callable[[str, str], Path],
    tmp_path: Path,
) -> Iterator[Callable[[str], bool]]:
    """Start Prometheus with the catalog's samples, and check whether a query has a result."""
    (tmp_path / "samples.txt").write_text(render_samples(bundled_catalog))
    (tmp_path / "prometheus.yaml").write_text("{}")
    promtool.run("tsdb", "create-blocks-from", "openmetrics", "samples.txt", "data")
    address = f"127.0.0.1:{free_port()}"

    def query(expression: str) -> bool:
        between_samples_s = START_S + (SAMPLES - 1.5) * EXPORT_INTERVAL_S
        parameters = urllib.parse.urlencode({"query": expression, "time": between_samples_s})
        url = f"http://{address}/api/v1/query?{parameters}"
        with urllib.request.urlopen(url, timeout=WAIT_TIMEOUT_S) as response:
            results = json.load(response)["data"]["result"]
        return any(result["value"][1] != "NaN" for result in results)

    def is_ready() -> bool:
        try:
            return query("vector(1)")
        except urllib.error.HTTPError as error:
            error.close()
        except OSError:
            pass
        return False

    command: list[str | Path] = [
        foreign_tool("prometheus", "prometheus"),
        "--config.file=prometheus.yaml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={address}",
    ]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.DEVNULL) as process:
        try:
            wait_until(is_ready, process=process)
            yield query
        finally:
            process.kill()


def test_queries_have_data_at_the_default_export_interval(bundled_catalog, has_data):
    targets = detail_targets(bundled_catalog)
    assert [target["expr"] for target in targets if not has_data(interpolate(target))] == []

    # Without the minimum interval, the same samples are too sparse for any rate.
    rates = [{"expr": target["expr"]} for target in targets if "increase(" in target["expr"]]
    assert rates
    assert not any(has_data(interpolate(target)) for target in rates)
