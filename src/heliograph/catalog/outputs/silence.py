# SPDX-License-Identifier: Apache-2.0
"""Build the clause that keeps an alert firing while its service is silent.

The clause reads the rule's previous result from `ALERTS`, and the uptime that is part of every
export. It needs no other rule. A rule has this shape:

    condition
    or -Inf * (firing and the condition held recently, or firing and no recent uptime)
    and the service has run within a day
    unless the service is reporting

*   **Clocks.** At any one moment, a clock that is three minutes behind looks like three minutes of
    silence. While there is a recent uptime, an alert is therefore only kept if the condition also
    held recently. Late data disproves that after a while, and a silence doesn't.
*   **External labels.** vmalert adds its own to `ALERTS`, and fails a rule that returns an alert
    both with and without them. A kept alert must match an uptime, so its service labels are always
    those of the metrics. `cluster` is restored for that purpose.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from heliograph.catalog.outputs.prometheus import SERVICE_LABELS

UPTIME: Final = "heliograph_service_uptime_seconds"

SERVICE_UPTIME_S: Final = 3600
"""Until one of its processes has run for this long, a service can't be told from a batch job."""

MAX_AGE_S: Final = 115
"""Just under two exports, after which a short window has run empty."""

SETTLING_S: Final = 120
"""A window needs two samples, and a restarted process needs time to notice a fault again."""

_SERVICE: Final = ", ".join(SERVICE_LABELS)
_SERVICE_IN_ANY_CLUSTER: Final = ", ".join(label for label in SERVICE_LABELS if label != "cluster")

# The value of an alert that is kept without data. VictoriaMetrics would drop a NaN.
_UNKNOWN_VALUE: Final = "-Inf"

# A clock that is further behind can't be told from a silence.
_MAX_CLOCK_LAG_S: Final = 900

# A restart of the evaluator makes an alert pending again, usually for up to ten minutes. This must
# be shorter than `_MAX_CLOCK_LAG_S`, or a silence would revive an alert that had resolved.
_RESTART_LOOKBACK: Final = "12m"

# The shortest one in common use.
_SCRAPE_INTERVAL_S: Final = 15

# With a longer condition in it twice, a query could exceed VictoriaMetrics's limit of 16 KiB.
_MAX_REPEATED_BYTES: Final = 6500

# A younger service keeps its alerts for ten minutes. A job of under five minutes keeps none,
# because it never counts as reporting, so that its frequent runs would keep them forever.
_HAS_RUN: Final = (
    f"max_over_time({UPTIME}[1d]) > {SERVICE_UPTIME_S} or max_over_time({UPTIME}[10m]) > 300"
)


class SilenceClause(NamedTuple):
    """The parameters of one rule's clause."""

    alert_name: str
    tags: tuple[str, ...]
    """The labels of the condition's result, other than those of the service."""
    hold_s: int
    """The rule's `for` period."""
    max_age_s: int | None = MAX_AGE_S
    """The age of the last export at which a silence starts. None is the backend's lookback."""
    settling_s: int = SETTLING_S
    """For how long a service must have been back before the condition can be trusted."""
    needs_tag: bool = False
    """Whether an alert without tags reports the silence itself, and so ends with it."""
    ambiguous_tags: tuple[str, ...] = ()
    """The tags that a series may lack, and that an external label could then add to its alert."""

    def extend(self, condition: str) -> str:
        """Return a rule's query: the condition, or the alerts that are kept without data."""
        ignoring = f" ignoring ({', '.join(self.ambiguous_tags)})" if self.ambiguous_tags else ""
        opening = f"or{ignoring} {_UNKNOWN_VALUE} * max by ({self._labels}) ("
        return self._append(condition, opening)

    def extend_with_all_labels(self, condition: str) -> str:
        """Return the same as `extend`, for a condition that may have labels other than `tags`."""
        one_per_subject = f"topk by ({self._labels}) (1, max without (alertstate) ("
        opening = f"or on ({self._labels}) {_UNKNOWN_VALUE} * {one_per_subject}"
        return self._append(condition, opening, "))")

    def _append(self, condition: str, opening: str, closing: str = ")") -> str:
        # The condition of a firing alert has held for its `for` period, so no such step misses it.
        # A window also outlasts the last export, while a scraped gauge ends immediately.
        min_step_s = min(self.max_age_s or _SCRAPE_INTERVAL_S, 60)
        step_s = max(min(self.hold_s, SETTLING_S), min_step_s, self.settling_s // 10)
        recent_s = _MAX_CLOCK_LAG_S + self.settling_s + 2 * max(step_s, 60)
        one_line = condition.replace("\n", " ")
        held_recently = f"last_over_time(({one_line})[{recent_s}s:{step_s}s])"
        firing = self._restore_cluster("{}")
        reporting = self._reporting(UPTIME, self.max_age_s)
        if len(condition.encode()) <= _MAX_REPEATED_BYTES:
            firing += f"\n  and on ({self._labels}) {held_recently}"
        else:  # without that check, late data has to count as a report
            reporting = self._reporting(UPTIME, None)
        has_fired = self._restore_cluster(f"last_over_time({{}}[{_RESTART_LOOKBACK}])")
        exports = f"count_over_time({UPTIME}[{_MAX_CLOCK_LAG_S}s] offset {self.settling_s}s)"
        in_a_cluster = f'last_over_time({UPTIME}{{cluster!=""}}[1d])'
        lines = [
            condition,
            "# An alert that has fired keeps firing while its service is silent.",
            opening,
            f"  {firing}",
            f"  or {has_fired}",
            # A single export is not enough for a condition with a window.
            f"  unless on ({_SERVICE}) sum by ({_SERVICE}) ({exports}) > 1",
            closing,
            f"and on ({_SERVICE}) ({_HAS_RUN})",
            # If the metrics have gained a cluster, the series without one isn't a silent service.
            f"unless on ({_SERVICE}) max by ({_SERVICE_IN_ANY_CLUSTER}) ({in_a_cluster})",
            f"unless on ({_SERVICE}) ({reporting}){self._unless_untagged}",
        ]
        return "\n".join(lines)

    def kept_alerts(self) -> str:
        """Return a query for the rule's firing alerts whose service is not reporting.

        It trusts the rule's decision, so it only reads a few minutes of data.
        """
        firing = f'label_replace({self._firing()}, "cluster", "$1", "exported_cluster", "(.+)")'
        without_cluster = self._reporting(UPTIME + '{cluster=""}', self.max_age_s)
        return (
            f"max by ({self._labels}) ({firing})\n"
            f"unless on ({_SERVICE}) ({self._reporting(UPTIME, self.max_age_s)})\n"
            f"unless on ({_SERVICE_IN_ANY_CLUSTER}) ({without_cluster}){self._unless_untagged}"
        )

    @property
    def _labels(self) -> str:
        return ", ".join((*SERVICE_LABELS, *self.tags))

    @property
    def _unless_untagged(self) -> str:
        return f"\nunless on ({', '.join(self.tags)}) vector(1)" if self.needs_tag else ""

    def _firing(self, *matchers: str) -> str:
        matchers = (f'alertname="{self.alert_name}"', 'alertstate="firing"', *matchers)
        return f"ALERTS{{{', '.join(matchers)}}}"

    def _restore_cluster(self, template: str) -> str:
        """Return a query for the firing alerts, with each cluster that their metrics may have.

        vmalert moves a different one to `exported_cluster`, but leaves no trace of a missing one.
        """
        unchanged = template.format(self._firing('exported_cluster=""'))
        stripped = f"max without (cluster) ({template.format(self._firing())})"
        return f'({unchanged} or label_join({stripped}, "cluster", "", "exported_cluster"))'

    def _reporting(self, uptime: str, max_age_s: int | None) -> str:
        """Return a query for the services that are exporting, and have had time to settle."""
        current = uptime
        if max_age_s:  # a range ignores staleness markers
            current += f" and last_over_time({uptime}[{max_age_s}s])"
        earlier = f"last_over_time({uptime}[3m] offset {self.settling_s}s)"
        return f"{current} and on ({_SERVICE}) {earlier}"


def describe_kept(observed: str) -> str:
    """Wrap a template that shows an alert's value, because a kept alert has none."""
    return (
        '{{ if eq (print $value) "' + _UNKNOWN_VALUE + '" }}'
        "Still firing when the service last reported{{ else }}" + observed + "{{ end }}"
    )
