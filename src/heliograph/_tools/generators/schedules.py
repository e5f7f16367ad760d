# SPDX-License-Identifier: Apache-2.0
"""Build the rules for a span's `schedule`.

A job's process may have exited a month ago, which is longer than the database keeps its samples.
Recording rules therefore copy each job's state forward by reading their own previous result.
`_COMMENTS` describes each of them.

An evaluator may add or overwrite labels on what it records, as vmalert does with its external
labels. A recorded series would then no longer match the metrics that it came from. The rules
therefore identify a service by one label of their own, and derive the usual ones from it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from heliograph._tools.generators.alert_conditions import SERVICE_LABELS
from heliograph._tools.generators.alert_descriptions import SCHEDULE_HOLD, summarize_schedule
from heliograph._tools.generators.prometheus import selector
from heliograph.catalog._mapping.prometheus_names import ENVIRONMENT_LABEL, label_name
from heliograph.catalog._model import Document, MetricSpec, Schedule, SpanSpec
from heliograph.catalog._units import seconds

HOLD: Final = SCHEDULE_HOLD
_HOLD_S: Final = int(seconds(HOLD))

REASONS: Final = (
    "has not started, or was killed before it could report",
    "is still running, or was killed",
    "has failed",
)
"""What each value of `Job.condition` means."""

_COMMENTS: Final = {
    "last_success": """\
# When the job last succeeded in each service. This rule and the next three read their own previous
# result, so that they outlast the process's samples. Because an evaluator may change labels,
# heliograph_service identifies the service, and label_replace restores its usual labels.""",
    "last_failure": "# When the job last failed.",
    "unfinished_since": "# The first start since the last success, so a retry doesn't postpone it.",
    "deadline": """\
# When the next success is overdue: `grace` after the first unfinished start, or after the last
# success plus `every` if that is earlier. Until some service succeeds, there is also a deadline
# without service labels, which counts from the first evaluation.""",
}

# The environment remains a separate label, because keys that are already stored omit it.
_KEY_LABELS: Final = tuple(label for label in SERVICE_LABELS if label != ENVIRONMENT_LABEL)
# The values of `_KEY_LABELS`, joined by semicolons.
_SERVICE_KEY: Final = "heliograph_service"
# Data may arrive this late, and the rules may pause for this long without forgetting a job.
_LOOKBACK: Final = "1d"
# A time from a clock that is further ahead would postpone the deadline for good.
_MAX_CLOCK_ERROR_S: Final = 600
# Past the cardinality limit, a failure loses its `error_type` too.
_SUCCEEDED: Final = 'error_type="", otel_metric_overflow=""'


class Job(NamedTuple):
    """One schedule of a span."""

    span: SpanSpec
    schedule: Schedule
    last_start: MetricSpec
    last_end: MetricSpec

    @property
    def labels(self) -> dict[str, str]:
        """The labels that tell this job from the span's others."""
        return {
            label_name(condition.field.attribute or ""): str(condition.values[0])
            for condition in self.schedule.keep
        }

    @property
    def summary(self) -> str:
        """The title of the job's alert."""
        return summarize_schedule(self.span)

    def name_of(self, state: str) -> str:
        """Return the name of a recorded series."""
        return f"job:{label_name(self.span.name)}:{state}"

    def recording_rules(self) -> dict[str, str]:
        """Return the query of each recorded series, in the order of evaluation."""
        every_s = int(seconds(self.schedule.every))
        grace_s = int(seconds(self.schedule.grace))
        success = self._current("last_success")
        unfinished = self._current("unfinished_since")
        starts = (self._previous("unfinished_since"), self._reported(self.last_start))
        first_start = "\nor ".join(f"{start} unless {start} <= {success}" for start in starts)
        # vmalert writes its results later, so `unfinished_since` can outlast a success.
        early_start = f"{unfinished} > {success} < {success} + {every_s}"
        due = f"{early_start}\nor {success} + {every_s}\nor {unfinished}"

        # Without a success, this deadline lasts until a service's own alert has taken over.
        remembered = self._previous("deadline", f'{_SERVICE_KEY}=""')
        initial = f"max({remembered}) or vector(time() + {every_s + grace_s})"
        has_succeeded = self._previous("last_success")  # even if the rules have just resumed
        has_alerted = f"{unfinished} < time() - {grace_s + _HOLD_S}"
        unreported = f"({initial})\nunless on () ({has_succeeded} or {has_alerted})"
        queries = {
            "last_success": self._latest_end("last_success", _SUCCEEDED),
            "last_failure": self._latest_end("last_failure", 'error_type!=""'),
            "unfinished_since": first_start,
            "deadline": f"({due}) + {grace_s}\nor {unreported}",
        }
        return {
            state: f"{_COMMENTS[state]}\n{restore_service_labels(query)}"
            for state, query in queries.items()
        }

    def firing_condition(self) -> str:
        """Return the condition that the job has been overdue for `HOLD`.

        A rule's `for` would start over when the evaluator restarts or `retired` changes, so that
        Alertmanager would report every overdue job as resolved.
        """
        comments = [f"# Fires {HOLD} after the deadline. The value is the reason:"]
        comments += [f"# {value}: A run {reason}." for value, reason in enumerate(REASONS)]
        return "\n".join([*comments, self.condition(f"time() - {_HOLD_S}")])

    def condition(self, cutoff: str = "time()") -> str:
        """Return the condition that the job is overdue. Its value is an index of `REASONS`."""
        overdue = f"0 * ({self._current('deadline')} < {cutoff})"
        unfinished = self._current("unfinished_since")
        failed = f"{self._current('last_failure')} >= {unfinished}"
        reason = f"{overdue} + 2 and {failed}\nor {overdue} + 1 and {unfinished}\nor {overdue}"
        return f"max without ({_SERVICE_KEY}) ({restore_service_labels(reason)})"

    def _latest_end(self, state: str, outcome: str) -> str:
        # `or` drops a series whose labels it already has, so the previous one gets another label.
        reported = self._reported(self.last_end, outcome)
        previous = f'label_replace({self._previous(state)}, "is_previous", "true", "", "")'
        return self._by_service(f"{reported}\nor {previous}")

    def _reported(self, metric: MetricSpec, *matchers: str) -> str:
        """Return a query for the latest time that each service has exported."""
        active = [
            f"{label}!={_quote(value)}"
            for label, values in self.schedule.retired
            for value in values
        ]
        series = selector(metric, self._matchers(*active, *matchers))
        times = f"last_over_time({series}[{_LOOKBACK}]) < time() + {_MAX_CLOCK_ERROR_S}"
        arguments = ", ".join(map(_quote, (_SERVICE_KEY, ";", *_KEY_LABELS)))
        return self._by_service(f"label_join({times}, {arguments})")

    def _current(self, state: str) -> str:
        return self._by_service(self._recorded(state))

    def _previous(self, state: str, *matchers: str) -> str:
        return self._by_service(f"last_over_time({self._recorded(state, *matchers)}[{_LOOKBACK}])")

    def _recorded(self, state: str, *matchers: str) -> str:
        active = [
            _exclude_recorded(label, "|".join(map(_escape, values)))
            for label, values in self.schedule.retired
        ]
        all_matchers = self._matchers(*active, *matchers)
        return self.name_of(state) + (f"{{{all_matchers}}}" if all_matchers else "")

    def _matchers(self, *others: str) -> str:
        job = [f"{label}={_quote(value)}" for label, value in self.labels.items()]
        return ", ".join([*job, *others])

    def _by_service(self, query: str) -> str:
        return f"max by ({', '.join([_SERVICE_KEY, ENVIRONMENT_LABEL, *self.labels])}) ({query})"


def find_jobs(document: Document) -> Iterator[Job]:
    """Yield the jobs of a catalog's scheduled spans."""
    for span in document.spans.values():
        for schedule in span.schedules:
            metrics = document.metrics
            yield Job(
                span, schedule, metrics[f"{span.name}.last_start"], metrics[f"{span.name}.last_end"]
            )


def restore_service_labels(query: str) -> str:
    """Give recorded series the service labels of their metrics, which an evaluator may change."""
    for label in _KEY_LABELS:
        arguments = ", ".join(map(_quote, (label, "$1", _SERVICE_KEY, _key_pattern(label, ".*"))))
        query = f"label_replace({query},\n{arguments})"
    return query


def _exclude_recorded(label: str, value_pattern: str) -> str:
    """Return a matcher that excludes recorded series by one of their service's labels."""
    if label in _KEY_LABELS:
        return f"{_SERVICE_KEY}!~{_quote(_key_pattern(label, value_pattern))}"
    return f"{label}!~{_quote(value_pattern)}"


def _key_pattern(label: str, value_pattern: str) -> str:
    """Return a regular expression for a service's key that captures one label's value."""
    return ";".join(f"({value_pattern})" if part == label else ".*" for part in _KEY_LABELS)


def _escape(text: str) -> str:
    """Escape text for RE2, which rejects some of the escapes that `re.escape` writes."""
    return re.sub(r"[\\.+*?()|\[\]{}^$]", r"\\\g<0>", text)


def _quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
