# SPDX-License-Identifier: Apache-2.0
"""The record of an export scenario, and the invariants that it must satisfy at the end.

The application's processes and the collectors append to one file. Each span and log record has a
unique label, such as `<traces shop 812.4>`, and each sensitive value starts with `SECRET_`.
"""

from __future__ import annotations

import json
import os
import re
from collections import Counter
from types import SimpleNamespace

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.metrics.v1.metrics_pb2 import AGGREGATION_TEMPORALITY_DELTA

COLLECTORS = ("one", "two")
SOURCES_WITH_COUNTER = ("shop", "mailer", "api", "prom")
# A fault is an HTTP status or one of these.
DISCONNECT = 1
ACCEPT_AND_DISCONNECT = 2
SLOW = 3


class Ledger:
    def __init__(self, path):
        self.path = path
        path.touch()

    def add(self, kind, **fields):
        with self.path.open("a") as file:
            file.write(json.dumps({"pid": os.getpid(), "kind": kind, **fields}) + "\n")

    def add_violation(self, invariant, example):
        self.add("violation", invariant=invariant, example=example)

    def add_request(self, to, signal, body):
        """Record the contents of an OTLP request that a destination has accepted."""
        for secret in set(re.findall(rb"SECRET_([a-z-]+)_", body)):
            self.add_violation("sensitive-value-exported", f"{secret.decode()} in {signal} at {to}")
        if signal == "metrics":
            for resource in ExportMetricsServiceRequest.FromString(body).resource_metrics:
                self._add_points(to, resource)
            return
        split = _split_log_records if signal == "logs" else _split_spans
        for item in split(body):
            if label := re.search(rb"<%s [a-z]+ [\d.]+>" % signal.encode(), item):
                self.add("received", to=to, signal=signal, label=label[0].decode())

    def _add_points(self, to, resource):
        attributes = {pair.key: pair.value.string_value for pair in resource.resource.attributes}
        instance = attributes.get("service.instance.id")
        for scope in resource.scope_metrics:
            for metric in scope.metrics:
                if "tally" not in metric.name:
                    continue
                for point in metric.sum.data_points:
                    self.add(
                        "point",
                        to=to,
                        source=re.split("[._]", metric.name)[0],
                        series=f"{instance} {point.start_time_unix_nano}",
                        value=point.as_int or point.as_double,
                        is_delta=metric.sum.aggregation_temporality
                        == AGGREGATION_TEMPORALITY_DELTA,
                    )


def _split_spans(body):
    for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
        for scope in resource.scope_spans:
            yield from (span.SerializeToString() for span in scope.spans)


def _split_log_records(body):
    for resource in ExportLogsServiceRequest.FromString(body).resource_logs:
        for scope in resource.scope_logs:
            yield from (record.SerializeToString() for record in scope.log_records)


class Balance:
    """Compares what was emitted with what was received or reported as dropped."""

    def __init__(self, ledger, scenario):
        self._entries = [json.loads(line) for line in ledger.path.read_text().splitlines()]
        self._has_disk_buffer = "disk_buffer" in scenario.settings
        self._shares_metrics = "multiprocess" in scenario.settings
        self._faults = {
            step.options.get("status", 503) for step in scenario.steps if step.action == "fault"
        }
        self._old_key_responses = {
            step.options.get("old_key") for step in scenario.steps if step.action == "rotate_key"
        }

    def find_violations(self):
        violations = {entry.invariant: entry.example for entry in self._select("violation")}
        violations.update(self._check_drops())
        for to in (*COLLECTORS, "sdk"):
            for signal in ("traces", "logs"):
                violations.update(self._check_items(to, signal))
        for to in COLLECTORS:
            for source in SOURCES_WITH_COUNTER:
                violations.update(self._check_counter(to, source))
        return violations

    def _select(self, kind, **fields):
        return [
            SimpleNamespace(**entry)
            for entry in self._entries
            if entry["kind"] == kind and fields.items() <= entry.items()
        ]

    def _count_drops(self, to, signal):
        return sum(entry.count for entry in self._select("dropped", to=to, signal=signal))

    def _check_drops(self):
        # A disk buffer keeps everything that the collector hasn't rejected permanently.
        may_drop = self._faults & {400, 413} if self._has_disk_buffer else self._faults
        has_revoked_key = not self._old_key_responses.isdisjoint({401, 403})
        for entry in self._select("dropped"):
            if has_revoked_key and entry.signal != "metrics" and entry.reason == "refused":
                continue  # they were sent before the rotation
            if entry.count and not may_drop and entry.reason != "queue_full":
                yield "dropped-without-cause", f"{entry.count} {entry.signal}: {entry.reason}"

    def _check_items(self, to, signal):
        received = Counter(entry.label for entry in self._select("received", to=to, signal=signal))
        emitted = self._select("emitted", to=to, signal=signal)
        absent = [entry for entry in emitted if entry.label not in received]
        lost = Counter(entry.source for entry in absent if entry.is_required)
        drops = self._count_drops(to, signal)
        if lost.total() > drops:
            yield "uncounted-loss", f"{signal} at {to}: lost {dict(lost)}, counted {drops}"
        if ACCEPT_AND_DISCONNECT in self._faults:
            return  # the exporter can't know whether the request has arrived
        # Dropped log records include heliograph's own, which have no label.
        if signal == "traces" and drops > len(absent):
            yield "drops-overcounted", f"at {to}: lost {len(absent)} spans, counted {drops}"
        if SLOW in self._old_key_responses:
            return  # the successor repeats a request for spans or logs that was aborted
        if self._faults and self._has_disk_buffer:
            return  # a request that is in flight at shutdown stays in the buffer
        for label, count in received.items():
            if count > 1:
                yield "duplicate", f"{label} at {to}"

    def _check_counter(self, to, source):
        # A backend sums the last value of each series and start time. Few recognize a repeated
        # delta, which is only unavoidable after a fault.
        last_values = Counter()
        for point in self._select("point", to=to, source=source):
            if point.is_delta and not self._faults:
                last_values[point.series] += point.value
            else:
                last_values[point.series] = max(last_values[point.series], point.value)
        total = last_values.total()
        maximum = len(self._select("incremented", source=source))
        if total > maximum:
            yield "counter-too-high", f"{source} at {to}: {total}, expected at most {maximum}"
        minimum = len(
            self._select("emitted", to=to, signal="metrics", source=source, is_required=True)
        )
        is_left_to_next_process = self._faults and self._shares_metrics
        if total < minimum and not self._count_drops(to, "metrics") and not is_left_to_next_process:
            yield "counter-too-low", f"{source} at {to}: {total}, expected at least {minimum}"
