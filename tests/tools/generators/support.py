# SPDX-License-Identifier: Apache-2.0
"""Starts instrumented services, and evaluates alert rules over their scrapes with promtool."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from heliograph._tools.generators import alerts
from heliograph.catalog._model import Document
from tests.support.processes import REPOSITORY, clean_environment, read_line, run_process
from tests.support.timeouts import WAIT_TIMEOUT_S

Event = tuple[str, dict[str, float], dict[str, Any]]
"""An event's name, measurements and metadata."""
Scrape = dict[str, str]
"""The sample value of each series in one scrape."""


class ServiceProcess:
    """Runs `metrics_service` in a subprocess. Port 0 selects a free port."""

    def __init__(self, *catalogs: Path, port: int = 0) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.tools.generators.metrics_service", *catalogs],
            cwd=REPOSITORY,
            env=clean_environment(PORT=str(port)),
            stdout=subprocess.PIPE,
            text=True,
        )
        self.port = int(read_line(self._process))
        self._url = f"http://127.0.0.1:{self.port}/metrics"

    def emit(self, *events: Event) -> None:
        """Make the service emit `events`, and wait until it has."""
        body = json.dumps(events).encode()
        urllib.request.urlopen(self._url, body, timeout=WAIT_TIMEOUT_S).close()

    def scrape(self) -> Scrape:
        """Read `/metrics`, and add the `job` and `instance` labels as Prometheus would."""
        with urllib.request.urlopen(self._url, timeout=WAIT_TIMEOUT_S) as response:
            lines = response.read().decode().splitlines()
        samples = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
        return {self._add_target_labels(series): value for series, value in samples}

    def _add_target_labels(self, series: str) -> str:
        name, _, labels = series.partition("{")
        remainder = f",{labels}" if labels else "}"
        return f'{name}{{job="service",instance="{self.port}"{remainder}'

    def kill(self) -> None:
        """Kill the process, unless it has already been killed."""
        with self._process:
            self._process.kill()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()


@dataclass
class Promtool:
    """Runs Prometheus's `promtool`, and writes its input files to `directory`."""

    executable: Path
    directory: Path

    def run(self, *arguments: str | Path) -> None:
        """Run a command, and assert that it succeeds."""
        completed = run_process(self.executable, *arguments, cwd=self.directory)
        assert completed.returncode == 0, completed.stdout + completed.stderr

    def test_rules(self, test_file: dict[str, Any]) -> None:
        """Run the unit tests in `test_file`, which has the format of `promtool test rules`."""
        (self.directory / "test.yaml").write_text(json.dumps(test_file))
        self.run("test", "rules", "test.yaml")

    def test_queries(
        self,
        documents: Sequence[Document],
        scrapes: Sequence[Scrape],
        query_tests: Sequence[dict[str, Any]],
    ) -> None:
        """Evaluate the alert rules of catalogs, and assert that queries have the expected results.

        Args:
            documents: The catalogs.
            scrapes: The input series, with one scrape for each minute.
            query_tests: The queries and their results, as `promql_expr_test` entries.
        """
        for document in documents:
            (self.directory / f"{document.name}.yaml").write_text(alerts.render(document))
        names = dict.fromkeys(name for scrape in scrapes for name in scrape)
        series = [
            {"series": name, "values": " ".join(scrape.get(name, "_") for scrape in scrapes)}
            for name in names
        ]
        test_group = {"interval": "1m", "input_series": series, "promql_expr_test": query_tests}
        self.test_rules(
            {
                "rule_files": [f"{document.name}.yaml" for document in documents],
                "evaluation_interval": "1m",
                "tests": [test_group],
            }
        )


def expect_fired(*names: str, at: str) -> dict[str, Any]:
    """Return a query test that passes if exactly these alerts have fired by the time `at`."""
    return {
        "expr": 'count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[2h])) > bool 0',
        "eval_time": at,
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names],
    }
