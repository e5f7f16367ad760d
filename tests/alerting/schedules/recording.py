# SPDX-License-Identifier: Apache-2.0
"""Runs the processes of a timeline on a clock that jumps, and records their metrics.

The spans, the metrics and the exporter's reports are real, and only the transport is simulated.
"""

import re
import time
from collections import defaultdict
from functools import cache
from unittest.mock import patch

import heliograph
from heliograph import catalog
from heliograph.metrics import Aggregate, from_catalog
from heliograph.metrics._prometheus_text import exposition
from heliograph.metrics._series import scheduled_runs
from heliograph.otel._backends.bridge_monitor import BridgeMonitor
from heliograph.otel._bridge_parts import BridgeParts
from tests.alerting.schedules.timelines import ERROR, JOBS, OPEN, RAISES
from tests.support.catalog_values import load_values
from tests.support.metric_stores import STALE

_SAMPLE_LINE = re.compile(r"^(\w+)(?:\{(.*)\})? (\S+)$", re.MULTILINE)
_FIRST_EXPORT_S = 30
# The order of the things that happen in the same second.
_END, _START, _EXPORT = range(3)


@cache
def build_catalog(span_name):
    """Return a catalog with the schedules of one span."""
    schedules = [
        {
            "every": f"{job.every}s",
            "grace": f"{job.grace}s",
            "keep": {"task": job.task} if job.task else {},
            "retired": {"job": job.retired} if job.retired else {},
        }
        for job in JOBS
        if job.span == span_name
    ]
    span = {"brief": "A job", "metadata": ["task?"], "stop": {"metadata": ["result?"]}}
    values = {
        "catalog": "mill",
        "version": "1.0.0",
        "brief": "Jobs",
        "fields": {
            "task": {"type": "string", "brief": "Task"},
            "result": {"type": "result", "brief": "Outcome"},
        },
        "spans": {f"mill.{span_name}": span | {"schedule": schedules}},
    }
    return load_values(values, "mill")


@cache
def _service_metrics():
    definitions = from_catalog(catalog.load("heliograph"))
    return [metric for metric in definitions if metric.name.startswith("heliograph.service.")]


def list_modes(timeline):
    """Return how the metrics may be collected: pushed with either kind of ID, or scraped."""
    if all(process.is_worker for process in timeline.processes):
        return ("default_id", "stable_id", "scraped")
    return ("default_id", "stable_id")


def _list_actions(process, timeline):
    last = min(process.end, timeline.end)
    exports = range(0, last + 1, timeline.job.step)
    actions = [
        (second, _EXPORT, None) for second in exports if second >= process.start + _FIRST_EXPORT_S
    ]
    for run in process.runs:
        actions.append((run.start, _START, run))
        if run.outcome != OPEN:
            actions.append((run.start + run.duration, _END, run))
    if not process.is_killed:
        actions.append((process.end, _EXPORT, None))
    return sorted(
        (action for action in actions if action[0] <= last), key=lambda action: action[:2]
    )


def _end_span(manager, span, outcome):
    if outcome == RAISES:
        manager.__exit__(PermissionError, PermissionError(), None)
    else:
        failed = outcome == ERROR
        span.metadata["result"] = heliograph.Error("full") if failed else heliograph.Ok(None)
        manager.__exit__(None, None, None)


def _run_process(process, timeline, epoch_s):
    """Return the text of each export by its time."""
    now_s = process.start
    exports = {}
    open_spans = {}
    with (
        patch.object(time, "monotonic_ns", lambda: now_s * 10**9),
        patch.object(scheduled_runs, "_latest_runs", {}),
        patch.object(
            scheduled_runs, "wall_clock", lambda: (epoch_s + now_s + process.clock_error) * 10**9
        ),
    ):
        telemetry = heliograph.Telemetry()
        gauges = from_catalog(catalog.Catalog([build_catalog(timeline.job.span)]))
        aggregate = Aggregate([*gauges, *_service_metrics()], telemetry=telemetry)
        aggregate.attach()
        reports = BridgeMonitor(BridgeParts(catalog.Catalog([]), telemetry))
        for now_s, action, run in _list_actions(process, timeline):
            if action == _EXPORT:
                reports.report()
                exports[now_s] = exposition(aggregate.collect())
            elif action == _START:
                metadata = {"task": run.job.task} if run.job.task else {}
                manager = telemetry.span(f"mill.{run.job.span}", metadata)
                open_spans[run] = manager, manager.__enter__()
            else:
                _end_span(*open_spans.pop(run), run.outcome)
    return exports


def parse_samples(text):
    """Yield the labels and the value of each sample of a `/metrics` page."""
    for name, tags, value in _SAMPLE_LINE.findall(text):
        yield {"__name__": name, **dict(re.findall(r'(\w+)="(.*?)"', tags))}, float(value)


def record(name, timeline, epoch_s):
    """Return each series' labels, and its values by step. `namespace` is `timeline/mode`."""
    step = timeline.job.step
    series = defaultdict(dict)
    for number, process in enumerate(timeline.processes):
        exports = _run_process(process, timeline, epoch_s)
        for mode in list_modes(timeline):
            stable_id = "worker" if process.is_worker else "cron"
            target = {
                "namespace": f"{name}/{mode}",
                "job": process.service,
                "instance": str(number) if mode == "default_id" else stable_id,
            }
            for second, text in exports.items():
                if mode == "scraped" and second % step:
                    continue  # nothing scrapes a process as it exits
                for labels, value in parse_samples(text):
                    values = series[frozenset((labels | target).items())]
                    index = -(-second // step)
                    values[index] = value
                    if mode == "scraped":
                        values.setdefault(index + 1, STALE)
    return [(dict(labels), values) for labels, values in series.items()]
