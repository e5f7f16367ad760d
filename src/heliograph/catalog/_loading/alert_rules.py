# SPDX-License-Identifier: Apache-2.0
"""Semantic validation of alerts against the metrics that declare them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from math import ceil
from typing import Final

from heliograph._util.files.problems import FileProblems, Where, did_you_mean, shorten
from heliograph._util.files.scalar_shapes import ValidatedMapping, ValidatedValue
from heliograph.catalog._loading.entry_rules import check_field_value, one_or_many
from heliograph.catalog._mapping.prometheus_names import ENVIRONMENT_LABEL, alert_name, label_name
from heliograph.catalog._model import Alert, FieldSpec, MetricSpec
from heliograph.catalog._standard_names import ERROR_TYPE
from heliograph.catalog._units import seconds

_DEFAULT_WINDOW: Final = "5m"
# A burst of failures stays in the default window for five minutes, so `failing` has to outlast it.
_SYMPTOM_HOLDS: Final = {"failing": "8m", "stalled": "3m", "down": "1m"}
# A stall of a minute can affect two exports, each of which stays in the window.
_STALL_MARGIN_MINUTES: Final = 3
# A brief stall weighs little in a long window, and a lasting fault must not wait that long.
_MAX_DEFAULT_HOLD_MINUTES: Final = 15

# A rule's labels overwrite those of its query. If that makes two alerts identical, Prometheus
# fails the whole evaluation.
RESERVED_LABELS: Final = frozenset(
    {
        "alertname",
        "alertstate",
        "catalog",
        "cluster",
        ENVIRONMENT_LABEL,
        "instance",
        "job",
        "namespace",
        "service_instance_id",
        "service_name",
        "severity",
    }
)


@dataclass(slots=True, repr=False, eq=False)
class AlertReader:
    """Validates the alerts of one metric. The metric's instrument is None if it is invalid."""

    problems: FileProblems
    metric: MetricSpec
    entry: ValidatedMapping
    """The metric's entry in the file."""
    tags: Mapping[str, FieldSpec | None]
    """The field of each tag, by its name in the file. `error.type` and invalid tags have none."""
    metrics_by_alert: dict[str, str]
    """The name of the metric of each of the catalog's alerts so far, which `read` extends."""

    def read(self) -> MetricSpec:
        """Return the metric with its alerts."""
        alerts = []
        for item in one_or_many(self.entry.members.get("alert")):
            problem_count = len(self.problems)
            alert = self._parse_alert(item.value)
            if len(self.problems) == problem_count and not item.value.invalid_keys:
                self._register_name(alert, item.where)
            alerts.append(alert)
        first_threshold = next((alert for alert in alerts if alert.when is None), None)
        others = tuple(alert for alert in alerts if alert is not first_threshold)
        return replace(self.metric, alert=first_threshold, other_alerts=others)

    def _register_name(self, alert: Alert, where: Where) -> None:
        name = alert_name(self.metric, alert)
        owner = self.metrics_by_alert.get(name)
        message = f"duplicate alert name {shorten(name)!r}"
        if owner == self.metric.name:
            fix = "a metric may have one alert for each of above, below and the values of when"
            self.problems.add(message, where, fix)
        # The thresholds of `a.b_c` and `a.b.c` share a name too, but such catalogs are in use.
        elif owner is not None and alert.when is not None:
            self.problems.add(message, where, f"remove this alert or that of {shorten(owner)!r}")
        self.metrics_by_alert[name] = self.metric.name

    def _parse_alert(self, alert: ValidatedMapping) -> Alert:
        when = alert.get("when")
        if when is not None:
            self._check_symptom(alert, when)
        elif "when" not in alert:  # an invalid value has already been reported
            self._check_threshold(alert)
        over = alert.get("over", _DEFAULT_WINDOW)
        if seconds(over) == 0:
            fix = "use a value like 5m"
            self.problems.add("the time window is empty", alert.where_of("over"), fix)
        return Alert(
            threshold=float(alert.get("above", alert.get("below", 0))),
            above="above" in alert,
            over=over,
            quantile=alert.get("quantile"),
            hold=alert.get("for", self._default_hold(alert)),
            severity=alert.get("severity", "warning"),
            summary=alert.get("summary") or self.metric.brief,
            when=when,
            drop=tuple(
                self._parse_dropped_tag(name, validated, when)
                for name, validated in alert.entry("drop").members.items()
            ),
            labels=self._parse_labels(alert.entry("labels")),
            note=alert.get("note"),
        )

    def _default_hold(self, alert: ValidatedMapping) -> str:
        if when := alert.get("when"):
            return _SYMPTOM_HOLDS[when]
        if self.metric.instrument in {"histogram", "summary"}:
            window_minutes = ceil(seconds(alert.get("over", _DEFAULT_WINDOW)) / 60)
            return f"{min(window_minutes + _STALL_MARGIN_MINUTES, _MAX_DEFAULT_HOLD_MINUTES)}m"
        # A single increase stays visible only for the length of the window, so by default an alert
        # on an increase fires immediately.
        is_monotonic = self.metric.instrument in {"counter", "sum"} and self.metric.monotonic
        return "0s" if is_monotonic and "above" in alert else "5m"

    def _check_threshold(self, alert: ValidatedMapping) -> None:
        instrument = self.metric.instrument
        if ("above" in alert) == ("below" in alert):
            problem = "two thresholds" if "above" in alert else "no threshold"
            self.problems.add(f"alert with {problem}", alert.where, "set either above or below")
        if instrument == "histogram" and "quantile" not in alert:
            fix = "add quantile: 0.99"
            self.problems.add("an alert on a histogram needs a quantile", alert.where, fix)
        if instrument not in ("histogram", None) and "quantile" in alert:
            message = f"'quantile' is not allowed on a {instrument}"
            self.problems.add(message, alert.where_of("quantile"), "only a histogram has quantiles")
        if self.metric.readings and "over" in alert:
            fix = "remove it; a reading is compared for an hour"
            self.problems.add("'over' is not allowed with 'readings'", alert.where_of("over"), fix)

    def _check_symptom(self, alert: ValidatedMapping, when: str) -> None:
        for key in ("above", "below", "quantile"):
            if key in alert.members and (when, key) != ("failing", "above"):
                message = f"{key!r} is not allowed with 'when: {when}'"
                fix = "remove it, or list a separate alert for the threshold"
                self.problems.add(message, alert.where_of(key), fix)
        if when == "failing":
            self._check_ratio(alert)
        if not self.entry.invalid_keys:
            self._check_metric(when, alert.where_of("when"))

    def _check_ratio(self, alert: ValidatedMapping) -> None:
        if "above" not in alert:
            fix = "add above: 0.05 for 5%"
            self.problems.add("'when: failing' requires a failure ratio", alert.where, fix)
        elif not 0 <= alert.get("above", 0) < 1:
            message = f"invalid failure ratio {alert.get('above')}"
            fix = "use at least 0 and less than 1, such as 0.05 for 5%"
            self.problems.add(message, alert.where_of("above"), fix)

    def _check_metric(self, when: str, where: Where) -> None:
        """Report a symptom that the metric can't show."""
        metric = self.metric
        if metric.readings:
            message = f"'when: {when}' is not allowed with 'readings'"
            self.problems.add(message, where, "use a metric that repeats its value in each export")
        elif when == "down":
            if metric.instrument != "last_value" or metric.unit != "s" or self.tags:
                fix = "use a last_value with unit: s and no tags, or an alert with 'below'"
                self.problems.add("'when: down' requires a process's uptime", where, fix)
        elif not metric.monotonic:
            message = f"'when: {when}' is not allowed on a non-monotonic sum"
            self.problems.add(message, where, "use a counter or a histogram")
        elif when == "failing" and metric.instrument == "last_value":
            message = "'when: failing' is not allowed on a last_value"
            self.problems.add(message, where, "use a counter or a histogram")
        elif when == "failing" and not metric.error_type:
            message = f"'when: failing' requires the tag {ERROR_TYPE!r}"
            self.problems.add(message, where, "add it to the metric's tags")

    def _parse_dropped_tag(
        self, name: str, validated: ValidatedValue, when: str | None
    ) -> tuple[str, tuple[str | int | float | bool, ...]]:
        """Return a tag's current name, and the values whose series the alert ignores."""
        values = tuple(item.value for item in one_or_many(validated))
        if (field := self.tags.get(name)) is not None:
            for value in values:
                check_field_value(field, value, validated.where, self.problems)
            return field.name, values
        if name not in self.tags and "tags" not in self.entry.invalid_keys:
            fix = did_you_mean(name, self.tags, "add it to the metric's tags")
            self.problems.add(f"{shorten(name)!r} is not a tag of the metric", validated.where, fix)
        elif name == ERROR_TYPE and when == "failing" and "" in values:
            message = "an empty error.type drops the successes from the failure ratio"
            self.problems.add(message, validated.where, "remove it")
        return name, values

    def _parse_labels(self, labels: ValidatedMapping) -> tuple[tuple[str, str], ...]:
        tag_labels = {label_name(tag.attribute or "") for tag in self.metric.tags}
        if self.metric.error_type:
            tag_labels.add(label_name(ERROR_TYPE))
        if self.metric.workers == "each":
            tag_labels.add("worker")
        for name, validated in labels.members.items():
            fix = "use the alert's 'severity' key" if name == "severity" else "use another name"
            if name in RESERVED_LABELS:
                self.problems.add(f"label {name!r} is reserved", validated.where, fix)
            elif name in tag_labels:
                message = f"label {shorten(name)!r} would overwrite a tag of the metric"
                self.problems.add(message, validated.where, fix)
        return tuple((name, validated.value) for name, validated in labels.members.items())
