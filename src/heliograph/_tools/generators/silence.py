# SPDX-License-Identifier: Apache-2.0
"""Build the rules that keep an alert firing while its service is silent.

One recording rule per file lists the alerts that were firing when their service stopped reporting.
An alerting rule adds its own entries to its condition:

    condition
    or the recorded alerts with this name

`keep_firing_for` covers the time until the silence is recorded, which vmalert only sees in its next
evaluation. After the service has returned, it also gives the condition time to get its data back.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from heliograph._tools.generators.prometheus import SERVICE_LABELS
from heliograph.catalog._mapping.prometheus_names import label_name

UPTIME: Final = "heliograph_service_uptime_seconds"

SERVICE_UPTIME_S: Final = 3600
"""Until one of its processes has run for this long, a service can't be told from a batch job."""

MAX_AGE_S: Final = 115
"""Just under two exports, after which a short window has run empty."""

SETTLING_S: Final = 120
"""A window needs two samples, and a restarted process needs time to notice a fault again."""

TWO_EXPORTS_S: Final = 600
"""A service that hasn't exported twice within this time is silent."""

_SERVICE: Final = ", ".join(SERVICE_LABELS)
_SERVICE_IN_ANY_CLUSTER: Final = ", ".join(label for label in SERVICE_LABELS if label != "cluster")

# The value of an alert that is kept without data. VictoriaMetrics would drop a NaN.
_UNKNOWN_VALUE: Final = "-Inf"

# The age of the last export at which a silence starts, which is just under three exports.
_SILENT_AFTER_S: Final = 175

# A younger service keeps its alerts for ten minutes. A job of under five minutes keeps none.
# The subquery is cheaper than a range. It may miss a process's last step, so its limit is lower.
_HAS_RUN: Final = (
    f"max_over_time({UPTIME}[1d:900s]) > {SERVICE_UPTIME_S - 900} "
    f"or max_over_time({UPTIME}[10m]) > 300"
)

# vmalert may overwrite `cluster` on what it records, so the metrics' own value travels in this one.
_OWN_CLUSTER: Final = "own_cluster"


def _recorded_name(catalog: str) -> str:
    return f"{label_name(catalog)}:alerts:kept"


def recording_rule(catalog: str) -> dict[str, str]:
    """Return the rule that lists a catalog's alerts whose service is silent."""
    name = _recorded_name(catalog)

    def fired(*matchers: str) -> str:
        # The alert may be pending now, because a restart of the evaluator resets its `for`.
        selector = ", ".join((f'catalog="{catalog}"', *matchers))
        firing = f'last_over_time(ALERTS{{{selector}, alertstate="firing"}}[12m])'
        return f"{firing} and ignoring (alertstate) ALERTS{{{selector}}}"

    unchanged = fired('exported_cluster=""')
    in_a_cluster = f'last_over_time({UPTIME}{{cluster!=""}}[10m]) or {name}{{{_OWN_CLUSTER}!=""}}'
    recent_export = f"last_over_time({UPTIME}[{_SILENT_AFTER_S}s])"
    # This releases an alert for four minutes at a time, which outlasts `keep_firing_for`.
    late_export = f"last_over_time({UPTIME}[{_SILENT_AFTER_S}s] offset 4m)"
    was_kept = _restore_cluster(f"{name} offset 4m")
    query = f"""\
# Lists the alerts that were firing when their service went silent. An alert whose last line reads
# this series keeps firing until the service returns. {_UNKNOWN_VALUE} means "no current value".
{_UNKNOWN_VALUE} * max without (alertstate, cluster, exported_cluster) (label_join(
  # Take the alerts that have fired, with and without the cluster that vmalert may have added.
  ({unchanged}
    or label_join(max without (cluster) ({fired()}), "cluster", "", "exported_cluster"))
  # Keep them for a day if the service has run for about an hour, and otherwise for ten minutes.
  and on ({_SERVICE}) ({_HAS_RUN})
  # A service that has gained a cluster label isn't silent.
  unless on ({_SERVICE}) max by ({_SERVICE_IN_ANY_CLUSTER}) ({in_a_cluster})
  # Neither is one with two exports in ten minutes, if the last one is recent,
  unless on ({_SERVICE}) ({UPTIME} and count_over_time({UPTIME}[{TWO_EXPORTS_S // 60}m]) > 1
    and ({recent_export}
      # or if late data has disproved an earlier silence, which means that its clock is behind.
      or {late_export}
      and on ({_SERVICE}) {was_kept})),
  # vmalert may overwrite the cluster of a recorded series, so store it under another name.
  "{_OWN_CLUSTER}", "", "cluster"))"""
    return {"record": name, "expr": query}


def _restore_cluster(recorded: str) -> str:
    return f'label_join({recorded}, "cluster", "", "{_OWN_CLUSTER}")'


class SilenceClause(NamedTuple):
    """The parameters of one rule's clause."""

    catalog: str
    alert_name: str
    tags: tuple[str, ...]
    """The labels of the condition's result, other than those of the service."""
    max_age_s: int | None = MAX_AGE_S
    """The age of the last export at which the condition may lose its data. None is the lookback."""
    settling_s: int = SETTLING_S
    """For how long a service must have been back before the condition can be trusted."""
    needs_tag: bool = False
    """Whether an alert without tags reports the silence itself, and so ends with it."""
    ambiguous_tags: tuple[str, ...] = ()
    """The tags that a series may lack, and that an external label could then add to its alert."""
    needs_close_exports: bool = False
    """Whether two exports within `TWO_EXPORTS_S` may be too far apart for the condition."""

    @property
    def keep_firing_for(self) -> str:
        """The longest time for which the condition has no data, and no silence is recorded."""
        # The additional minute is vmalert's delay.
        unnoticed_s = _SILENT_AFTER_S - (self.max_age_s or MAX_AGE_S) + 60
        if self.needs_close_exports:  # an isolated export interrupts the silence
            unnoticed_s = max(unnoticed_s, _SILENT_AFTER_S)
        return f"{math.ceil(unnoticed_s / 60)}m"

    def extend(self, condition: str) -> str:
        """Return a rule's query: the condition, or the alerts that are kept without data."""
        ignoring = f" ignoring ({', '.join(self.ambiguous_tags)})" if self.ambiguous_tags else ""
        return f"{condition}\nor{ignoring} max by ({self._labels}) ({self._recorded})"

    def kept_alerts(self) -> str:
        """Return a query for the rule's firing alerts whose service is not reporting.

        It trusts the rule's decision, so it only reads a few minutes of data.
        """
        firing = f'ALERTS{{alertname="{self.alert_name}", alertstate="firing"}}'
        firing = f'label_replace({firing}, "cluster", "$1", "exported_cluster", "(.+)")'
        without_cluster = self._reporting(UPTIME + '{cluster=""}')
        untagged = f"\nunless on ({', '.join(self.tags)}) vector(1)" if self.needs_tag else ""
        return (
            f"max by ({self._labels}) ({firing})\n"
            f"unless on ({_SERVICE}) ({self._reporting(UPTIME)})\n"
            f"unless on ({_SERVICE_IN_ANY_CLUSTER}) ({without_cluster}){untagged}"
        )

    @property
    def _labels(self) -> str:
        return ", ".join((*SERVICE_LABELS, *self.tags))

    @property
    def _recorded(self) -> str:
        series = f'{_recorded_name(self.catalog)}{{alertname="{self.alert_name}"}}'
        if self.settling_s > SETTLING_S:  # more than `keep_firing_for` provides
            series = f"last_over_time({series}[{self.settling_s}s])"
        return _restore_cluster(series)

    def _reporting(self, uptime: str) -> str:
        """Return a query for the services that are exporting, and have had time to settle."""
        current = uptime
        if self.max_age_s:  # a range ignores staleness markers
            current += f" and last_over_time({uptime}[{self.max_age_s}s])"
        earlier = f"last_over_time({uptime}[3m] offset {self.settling_s}s)"
        return f"{current} and on ({_SERVICE}) {earlier}"


def describe_kept(observed: str) -> str:
    """Wrap a template that shows an alert's value, because a kept alert has none.

    The text must also suit a resolved notification, which repeats the last description.
    """
    return (
        '{{ if eq (print $value) "' + _UNKNOWN_VALUE + '" }}'
        "Last seen before the service went silent{{ else }}" + observed + "{{ end }}"
    )
