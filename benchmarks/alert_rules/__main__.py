# SPDX-License-Identifier: Apache-2.0
"""Measure the length and the CPU time of the alert rules, and print the results as Markdown.

Requires `prometheus` and `victoria-metrics` on PATH. To update the benchmarks page, redirect the
output to benchmarks/alert_rules/results.md, and render the page with `benchmarks.page`.
"""

from __future__ import annotations

import argparse
import re
import shutil
import statistics
import tempfile
import textwrap
import time
from pathlib import Path
from typing import Any

import yaml

from benchmarks.alert_rules.fleet import CATALOGS, write_fleet
from benchmarks.harness import conditions
from heliograph import catalog
from heliograph._tools.generators import alerts
from tests.support.http_client import http_get
from tests.support.metric_stores import STORES, MetricStore, run_store

MAX_MEDIAN_LENGTH = 650
# The databases report their CPU time in steps of 10 ms.
EVALUATIONS_PER_ROUND = 3
MAX_IDLE_CPU_SHARE = 0.05

Rules = list[dict[str, Any]]


def generate_rules() -> Rules:
    """Return the alerting and recording rules of the catalogs."""
    files = [alerts.render(catalog.load(name).documents[0]) for name in CATALOGS]
    groups = [group for text in files for group in yaml.safe_load(text)["groups"]]
    return [rule for group in groups for rule in group["rules"]]


def median_length(rules: Rules) -> float:
    """Return the median number of characters in the alerts' queries."""
    return statistics.median(len(rule["expr"]) for rule in rules if "alert" in rule)


def read_cpu_time(store: MetricStore) -> float:
    """Return the CPU time that the database has used, in seconds."""
    # VictoriaMetrics caches this page for a second.
    time.sleep(1.1)
    page = http_get(f"{store.url}/metrics")
    return float(re.findall(r"^process_cpu_seconds_total (\S+)", page, re.MULTILINE)[0])


def wait_until_idle(store: MetricStore) -> None:
    """Wait until the database has compacted the samples that were just written."""
    while abs(read_cpu_time(store) - read_cpu_time(store)) > MAX_IDLE_CPU_SHARE:
        pass


def measure_evaluation(store: MetricStore, rules: Rules) -> float:
    """Return the database's CPU time for one evaluation of all rules."""
    start_s = read_cpu_time(store)
    for _ in range(EVALUATIONS_PER_ROUND):
        for rule in rules:
            store.query(rule["expr"], 0)
    return (read_cpu_time(store) - start_s) / EVALUATIONS_PER_ROUND


def measure_cpu(store: MetricStore, rules: Rules, rounds: int) -> str:
    """Return the table's row for one database."""
    wait_until_idle(store)
    times_s = [measure_evaluation(store, rules) for _ in range(rounds)]
    low_s, median_s, high_s = statistics.quantiles(times_s, n=4)
    return f"| `{store.name}` | {median_s:.2f} s | {low_s:.2f} to {high_s:.2f} s |"


def main(arguments: list[str] | None = None) -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.alert_rules", description=__doc__)
    parser.add_argument("--services", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args(arguments)

    rules = generate_rules()
    rows = []
    for name in STORES:
        executable = shutil.which(name) or parser.error(f"{name} is not on PATH; install it")
        with (
            tempfile.TemporaryDirectory() as directory,
            run_store(Path(executable), Path(directory)) as store,
        ):
            series_count = write_fleet(store, options.services)
            rows.append(measure_cpu(store, rules, options.rounds))

    length = median_length(rules)
    outcome = "met" if length <= MAX_MEDIAN_LENGTH else "**missed**"
    method = (
        f"The four main catalogs generate {len(rules)} rules. The median alert's query has "
        f"{length:,.0f} characters (goal: {MAX_MEDIAN_LENGTH}, {outcome}). The table shows the "
        f"database's CPU time for one evaluation of all rules, over {options.services} healthy "
        f"services with a `cluster` label: {series_count:,} series, one sample a minute, and a day "
        "of uptime. The figures come from a "
        f"separate run of `python -m benchmarks.alert_rules`, in {options.rounds} rounds on "
        f"{conditions()['processor']}."
    )
    print("## Alert rules", "", textwrap.fill(method, 100), "", sep="\n")
    print("| database | CPU time | IQR |", "| --- | ---: | ---: |", *rows, sep="\n")


if __name__ == "__main__":
    main()
