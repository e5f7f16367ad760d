# SPDX-License-Identifier: Apache-2.0
"""Evaluates groups of recording and alerting rules over days, in Prometheus and VictoriaMetrics."""

import json
import math
import re
from collections import defaultdict
from contextlib import contextmanager
from typing import NamedTuple

from heliograph.catalog._units import seconds
from tests.support.metric_stores import STALE, run_store
from tests.support.processes import run_process

# vmalert adds such labels to everything that it records.
_EXTERNAL_LABELS = {"cluster": "central", "replica": "a"}
_MAX_DURATION_S = 100 * 86_400


class Group(NamedTuple):
    """Rules that are evaluated `step_count` times, and the series that they read.

    A series is a pair of its labels and its values by step.
    """

    rules: list[dict]
    step_s: int
    step_count: int
    series: list[tuple[dict, dict]]


class Firing(NamedTuple):
    """An alert that fires at an evaluation."""

    time_s: int
    labels: dict[str, str]
    value: float


class Promtool:
    """Runs Prometheus's rule engine on virtual time."""

    epoch_s = 0

    def __init__(self, executable, directory):
        self._executable = executable
        self._directory = directory

    def evaluate(self, groups):
        """Return the firing alerts of each group."""
        return [self._evaluate_group(group) for group in groups]

    def _evaluate_group(self, group):
        rules = [
            rule | {"annotations": {"value": "{{ $value }}"}} if "alert" in rule else rule
            for rule in group.rules
        ]
        # These checks expect no alert, so promtool prints each one that fires.
        checks = [
            {"alertname": name, "eval_time": f"{step * group.step_s}s"}
            for name in {rule["alert"] for rule in rules if "alert" in rule}
            for step in range(group.step_count)
        ]
        interval = f"{group.step_s}s"
        inputs = [_format_series(labels, values) for labels, values in group.series]
        test = {"interval": interval, "input_series": inputs, "alert_rule_test": checks}
        files = {
            "rules.json": {"groups": [{"name": "jobs", "rules": rules}]},
            "test.json": {
                "rule_files": ["rules.json"],
                "evaluation_interval": interval,
                "tests": [test],
            },
        }
        for name, content in files.items():
            (self._directory / name).write_text(json.dumps(content))
        completed = run_process(
            self._executable, "test", "rules", "test.json", cwd=self._directory, GOGC="400"
        )
        output = completed.stdout + completed.stderr
        assert "err:" not in output, output[-2000:]
        alerts = []
        for block in output.split("alertname: ")[1:]:
            time_s = int(seconds(re.search(r"time: (\w+)", block)[1]))
            for labels, value in re.findall(r'Labels:(.*)\s+Annotations:\{value="(.*?)"', block):
                parsed = dict(re.findall(r'(\w+)="(.*?)"', labels))
                alerts.append(Firing(time_s, parsed, float(value)))
        assert alerts or completed.returncode == 0, output[-2000:]
        return alerts


def _format_series(labels, values):
    matchers = ",".join(f'{name}="{value}"' for name, value in labels.items())
    words = [str(values.get(step, "_")) for step in range(max(values) + 1)]
    return {"series": f"{{{matchers}}}", "values": " ".join(words)}


class VictoriaMetrics:
    """Steps through the rules as vmalert would, because its replay can't read its own results.

    A rule only sees what earlier evaluations have recorded.
    """

    def __init__(self, store):
        self._store = store
        store.start_s -= _MAX_DURATION_S
        self.epoch_s = store.start_s

    def evaluate(self, groups):
        """Return the firing alerts of each group."""
        self._store.write(
            (labels, {step * group.step_s / 60: value for step, value in values.items()})
            for group in groups
            for labels, values in group.series
        )
        previous = defaultdict(set)
        for step in range(max(group.step_count for group in groups)):
            samples = []
            for number, group in enumerate(groups):
                if step < group.step_count:
                    minute = step * group.step_s / 60
                    results = self._record(group, minute)
                    stale = dict.fromkeys(previous[number] - results.keys(), STALE)
                    for labels, value in (results | stale).items():
                        samples.append((dict(labels), {minute: value}))
                    previous[number] = set(results)
            self._store.write(samples)
        return [list(self._find_alerts(group)) for group in groups]

    def _record(self, group, minute):
        results = {}
        for rule in group.rules:
            if "record" in rule:
                added = {"__name__": rule["record"], **rule.get("labels", {}), **_EXTERNAL_LABELS}
                # An instant selector looks back one `step`, which must cover the last evaluation.
                for labels, value in self._store.query(rule["expr"], minute, step=group.step_s + 1):
                    key = frozenset((labels | added).items())
                    assert key not in results, f"duplicate series {dict(key)}"
                    results[key] = value
        return results

    def _find_alerts(self, group):
        last_minute = (group.step_count - 1) * group.step_s / 60
        for rule in group.rules:
            if "alert" not in rule:
                continue
            hold_steps = math.ceil(seconds(rule["for"]) / group.step_s)
            hold_minutes = [step * group.step_s / 60 for step in range(hold_steps + 1)]
            added = {"alertname": rule["alert"], **rule["labels"]}
            for labels, values in self._store.query_range(
                rule["expr"], 0, last_minute, group.step_s
            ):
                for minute, value in values.items():
                    if all(minute - earlier in values for earlier in hold_minutes):
                        yield Firing(round(minute * 60), labels | added, value)


@contextmanager
def run_evaluator(database, foreign_tool, directory):
    """Yield the evaluator for one of `STORES`."""
    if database == "prometheus":
        yield Promtool(foreign_tool("promtool", "prometheus"), directory)
    else:
        executable = foreign_tool(database, database)
        with run_store(executable, directory, "-retentionPeriod=1y") as store:
            yield VictoriaMetrics(store)
