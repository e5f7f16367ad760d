# SPDX-License-Identifier: Apache-2.0
"""Measure the length and the CPU time of the alert rules, and print the results as Markdown.

Requires `prometheus` and `victoria-metrics` on PATH, and the git history. To update the benchmarks
page, redirect the output to benchmarks/alert_rules/results.md, and render the page with
`benchmarks.page`.
"""

from __future__ import annotations

import argparse
import re
import shutil
import statistics
import subprocess
import tempfile
import textwrap
import time
from pathlib import Path
from typing import Any

import yaml

from benchmarks.alert_rules.fleet import CATALOGS, write_fleet
from heliograph import catalog
from heliograph.catalog.outputs import alerts
from tests.support.http_client import http_get
from tests.support.metric_stores import STORES, MetricStore, run_store
from tests.support.processes import REPOSITORY

# The last release whose rules didn't keep the alerts of a silent service.
BASELINE = "0.5.0"
BASELINE_COMMIT = "723016a7"
MAX_MEDIAN_LENGTH = 650
MAX_CPU_RATIO = 1.5
# The databases report their CPU time in steps of 10 ms.
EVALUATIONS_PER_ROUND = 3
MAX_IDLE_CPU_SHARE = 0.05

Rules = list[dict[str, Any]]


def parse_rules(files: list[str]) -> Rules:
    """Return the alerting and recording rules of some rule files."""
    groups = [group for text in files for group in yaml.safe_load(text)["groups"]]
    return [rule for group in groups for rule in group["rules"]]


def current_rules() -> Rules:
    """Return the rules that the working tree generates."""
    return parse_rules([alerts.render(catalog.load(name).documents[0]) for name in CATALOGS])


def released_rules(commit: str) -> Rules:
    """Return the rules that a commit has generated."""
    paths = [f"{commit}:examples/observability/alerts/{name}.yaml" for name in CATALOGS]
    return parse_rules(
        [subprocess.check_output(["git", "show", p], cwd=REPOSITORY, text=True) for p in paths]
    )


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


def compare_cpu(store: MetricStore, rules: Rules, baseline: Rules, rounds: int) -> str:
    """Return a row of the table, from alternating rounds."""
    wait_until_idle(store)
    pairs = [
        (measure_evaluation(store, rules), measure_evaluation(store, baseline))
        for _ in range(rounds)
    ]
    low, ratio, high = statistics.quantiles([ours / theirs for ours, theirs in pairs], n=4)
    ours_s, theirs_s = map(statistics.median, zip(*pairs, strict=True))
    return (
        f"| CPU time in `{store.name}` | {ours_s:.2f} s | {theirs_s:.2f} s | {ratio:.2f} "
        f"| {low:.2f} to {high:.2f} | {MAX_CPU_RATIO} | {_result(ratio <= MAX_CPU_RATIO)} |"
    )


def _result(is_met: bool) -> str:
    return "met" if is_met else "**missed**"


def main(arguments: list[str] | None = None) -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.alert_rules", description=__doc__)
    parser.add_argument("--services", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args(arguments)

    rules = current_rules()
    baseline = released_rules(BASELINE_COMMIT)
    length = median_length(rules)
    baseline_length = median_length(baseline)
    length_row = (
        f"| Median query, in characters | {length:,.0f} | {baseline_length:,.0f} "
        f"| {length / baseline_length:.2f} | | {MAX_MEDIAN_LENGTH} characters "
        f"| {_result(length <= MAX_MEDIAN_LENGTH)} |"
    )
    rows = [length_row]
    for name in STORES:
        executable = shutil.which(name) or parser.error(f"{name} is not on PATH; install it")
        with (
            tempfile.TemporaryDirectory() as directory,
            run_store(Path(executable), Path(directory)) as store,
        ):
            series_count = write_fleet(store, options.services)
            rows.append(compare_cpu(store, rules, baseline, options.rounds))

    method = (
        f"The rules of the four main catalogs, against those of {BASELINE}, which didn't keep "
        "the alerts of a silent service. CPU time is the database's for one evaluation of all "
        f"rules, over {options.services} healthy services with a `cluster` label: "
        f"{series_count:,} series, one sample a minute, and a day of uptime. The figures come from "
        f"a separate run of `python -m benchmarks.alert_rules`, in {options.rounds} alternating "
        "rounds."
    )
    print("## Alert rules", "", textwrap.fill(method, 100), "", sep="\n")
    print(f"| case | heliograph | {BASELINE} | ratio | IQR | threshold | result |")
    print("| --- | ---: | ---: | ---: | ---: | ---: | --- |", *rows, sep="\n")


if __name__ == "__main__":
    main()
