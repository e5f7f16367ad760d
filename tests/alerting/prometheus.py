# SPDX-License-Identifier: Apache-2.0
"""Evaluates unmodified rule files with promtool.

Many situations share one run. The label `namespace` is the situation, and `cluster` is the mode in
which its metrics were collected.
"""

import json
import os
import re
import subprocess
import tempfile
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import yaml

from heliograph.catalog._units import seconds
from tests.alerting.simulation import END_MINUTE, SCRAPE_INTERVAL_S
from tests.support.metric_stores import STALE

# Below every latency threshold of the built-in rules.
_NEGLIGIBLE_DURATION_S = 0.2
_MINUTES = range(END_MINUTE)


class Alert(NamedTuple):
    minute: int
    labels: dict[str, str]
    annotations: dict[str, str]


def _slow_histograms(samples):
    """Return the names of the histograms that may have a value near an alert's threshold."""
    names = set()
    for series, values in samples.items():
        increases = (later - earlier for earlier, later in pairwise([0, *values.values()]))
        if series.name.endswith("_sum") and max(increases) > _NEGLIGIBLE_DURATION_S:
            names.add(series.name.removesuffix("_sum"))
    return names


def _format_values(mode, values):
    words = []
    for step in range(max(values) + 2):
        if step in values:
            words.append(str(values[step]))
        elif mode == "scraped" and step - 1 in values:
            words.append("stale")  # over OTLP, staleness markers are opt-in
        else:
            words.append("_")
    return " ".join(words)


def input_series(situation_name, samples):
    """Yield promtool's input. Irrelevant buckets are omitted, because they would take minutes."""
    slow_histograms = _slow_histograms(samples)
    for series, values in samples.items():
        histogram, _, suffix = series.name.rpartition("_")
        if suffix == "sum" or (suffix == "bucket" and histogram not in slow_histograms):
            continue
        labels = (
            f'cluster="{series.mode}",namespace="{situation_name}",'
            f'job="{series.service}",instance="{series.instance}",{series.tags}'
        )
        yield {
            "series": f"{series.name}{{{labels}}}",
            "values": _format_values(series.mode, values),
        }


def _parse_labels(text):
    return {key: json.loads(value) for key, value in re.findall(r'(\w+)=("(?:\\.|[^"\\])*")', text)}


def as_samples(series, interval_s=SCRAPE_INTERVAL_S):
    """Convert one of promtool's input series for `MetricStore.write`."""
    name, _, labels = series["series"].partition("{")
    values = {
        step * interval_s / 60: STALE if word == "stale" else float(word)
        for step, word in enumerate(series["values"].split())
        if word != "_"
    }
    return {"__name__": name, **_parse_labels(labels)}, values


def firing_alerts(promtool, rule_files, series, minutes=_MINUTES, interval_s=SCRAPE_INTERVAL_S):
    """Return an `Alert` for each minute in which it fires. Rule files are evaluated in order."""
    groups = [group for path in rule_files for group in yaml.safe_load(path.read_text())["groups"]]
    # These checks expect no alert, so promtool prints each one that fires.
    checks = [
        {"alertname": rule["alert"], "eval_time": f"{minute}m"}
        for group in groups
        for rule in group["rules"]
        if "alert" in rule
        for minute in minutes
    ]
    test = {"interval": f"{interval_s}s", "input_series": series, "alert_rule_test": checks}
    test_file = {
        "rule_files": [str(path) for path in rule_files],
        "group_eval_order": [group["name"] for group in groups],
        "tests": [test],
    }
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "test.json")
        path.write_text(json.dumps(test_file))
        completed = subprocess.run(
            [promtool, "test", "rules", path],
            env=os.environ | {"GOGC": "400"},  # trades memory for speed
            capture_output=True,
            text=True,
            check=False,
        )
    output = completed.stdout + completed.stderr
    assert "err:" not in output, output[-2000:]
    alerts = []
    for block in output.split("alertname: ")[1:]:
        minute = int(seconds(re.search(r"time: (\w+)", block)[1]) / 60)
        for labels, annotations in re.findall(r"Labels:(.*)\s+Annotations:(.*)", block):
            alerts.append(Alert(minute, _parse_labels(labels), _parse_labels(annotations)))
    assert alerts or completed.returncode == 0, output[-2000:]
    return alerts
