# SPDX-License-Identifier: Apache-2.0
"""Build the rules for a span's `schedule`.

A job's process may have exited a month ago, which is longer than the database keeps its samples.
Recording rules therefore copy each job's state forward by reading their own previous result:

*   `last_success` and `last_failure` are the latest times that any process has reported.
*   `unfinished_since` is the first start after the last success, so a retry doesn't postpone it.
*   `deadline` is when the next success is overdue. Until a service reports the job, it has no
    service labels, and counts from the first evaluation.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Final, NamedTuple

from heliograph.catalog.model import Document, MetricSpec, Schedule, SpanSpec
from heliograph.catalog.outputs.alert_conditions import SERVICE_LABELS
from heliograph.catalog.outputs.prometheus import selector
from heliograph.catalog.prometheus_names import label_name
from heliograph.catalog.units import seconds

HOLD: Final = "5m"
"""Lets a job's reports arrive after an outage of the database."""

REASONS: Final = ("has not started", "is still running, or was killed", "has failed")
"""What each value of `Job.condition` means."""

# Data may arrive this late, and the rules may pause for this long without forgetting a job.
_LOOKBACK: Final = "1d"
# A time from a clock that is further ahead would postpone the deadline for good.
_MAX_CLOCK_ERROR_S: Final = 600


class Job(NamedTuple):
    """One schedule of a span."""

    span: SpanSpec
    schedule: Schedule
    last_start: MetricSpec
    last_end: MetricSpec

    @property
    def labels(self) -> dict[str, str]:
        """The labels that tell this job from the span's others."""
        keep = self.schedule.keep
        return {label_name(each.field.attribute or ""): str(each.values[0]) for each in keep}

    @property
    def summary(self) -> str:
        """The title of the job's alert."""
        return f"{self.span.name} has not succeeded on schedule"

    def name_of(self, state: str) -> str:
        """Return the name of a recorded series."""
        return f"job:{label_name(self.span.name)}:{state}"

    def series(self, state: str, *matchers: str) -> str:
        """Return a selector for a recorded series."""
        matchers_text = self._matchers(*matchers)
        return self.name_of(state) + (f"{{{matchers_text}}}" if matchers_text else "")

    def _matchers(self, *others: str) -> str:
        tests = [(label, "=", value) for label, value in self.labels.items()]
        tests += [(label, "!=", each) for label, names in self.schedule.retired for each in names]
        own = [label + sign + json.dumps(value, ensure_ascii=False) for label, sign, value in tests]
        return ", ".join([*own, *others])

    def recording_rules(self) -> dict[str, str]:
        """Return the query of each recorded series, in the order of evaluation."""

        def reported(metric: MetricSpec, *matchers: str) -> str:
            latest = f"last_over_time({selector(metric, self._matchers(*matchers))}[{_LOOKBACK}])"
            return f"{latest} < time() + {_MAX_CLOCK_ERROR_S}"

        def previous(state: str, *matchers: str) -> str:
            return f"last_over_time({self.series(state, *matchers)}[{_LOOKBACK}])"

        def latest(state: str, outcome: str) -> str:
            return f"max {by} ({reported(self.last_end, outcome)}\nor {previous(state)})"

        by = f"by ({', '.join([*SERVICE_LABELS, *self.labels])})"
        every_s, grace_s = int(seconds(self.schedule.every)), int(seconds(self.schedule.grace))
        success, unfinished = self.series("last_success"), self.series("unfinished_since")
        starts = (previous("unfinished_since"), f"max {by} ({reported(self.last_start)})")
        # vmalert writes its results later, so `unfinished_since` can outlast a success.
        due = f"{unfinished} > {success} < {success} + {every_s}"
        # An evaluator may add the other service labels to everything that it records.
        first = previous("deadline", 'job=""', 'service_name=""')
        return {
            "last_success": latest("last_success", 'error_type=""'),
            "last_failure": latest("last_failure", 'error_type!=""'),
            "unfinished_since": "\nor ".join(
                f"{each} unless {each} <= {success}" for each in starts
            ),
            "deadline": f"({due}\nor {success} + {every_s} or {unfinished}) + {grace_s}\n"
            f"or (max({first}) or vector(time() + {every_s + grace_s}))\n"
            f"unless on () ({success} or {unfinished})",
        }

    def condition(self) -> str:
        """Return the condition that the job is overdue. Its value is an index of `REASONS`."""
        overdue = f"0 * ({self.series('deadline')} < time())"
        unfinished = self.series("unfinished_since")
        failed = f"{self.series('last_failure')} >= {unfinished}"
        return f"{overdue} + 2 and {failed}\nor {overdue} + 1 and {unfinished}\nor {overdue}"


def find_jobs(document: Document) -> Iterator[Job]:
    """Yield the jobs of a catalog's scheduled spans."""
    for span in document.spans.values():
        for schedule in span.schedules:
            metrics = [document.metrics[f"{span.name}.last_{each}"] for each in ("start", "end")]
            yield Job(span, schedule, *metrics)
