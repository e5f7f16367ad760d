# SPDX-License-Identifier: Apache-2.0
"""Compares the dashboards' overviews with the notifications of the same situations."""

import math
import re
from collections import defaultdict
from functools import cache, partial

from heliograph import catalog
from heliograph._tools.generators.dashboard.queries import Queries
from tests.alerting.simulation import CATALOGS, END_MINUTE, FAULT_MINUTE
from tests.support.dashboards import query_table, read_table, tables

_ALARMING_STATES = {"Warning", "Critical"}
# In these, the device is unreachable and its alert fires, but Alertmanager doesn't notify.
_TRUE_BUT_EXPECTED = {
    ("silent_hours", "modboss"),  # only the gateway's catalog knows about silent hours
    ("eight_units_in_silent_hours", "modboss"),
    ("link_blip_110s", "modboss"),  # the alert resolves within `group_wait`
}


@cache
def _load_document(name):
    return catalog.load(name).documents[0]


@cache
def _load_tables(name):
    return tables(_load_document(name))


def _read_problems(store):
    """Return the rows of the problem tables by situation, mode, catalog and minute."""
    results = defaultdict(lambda: defaultdict(list))
    run_query = partial(store.query_range, first_minute=1, last_minute=END_MINUTE)
    for name in CATALOGS:
        for ref_id, series in query_table(_load_tables(name)[0], run_query).items():
            for labels, values in series:
                if labels["Service"].strip():
                    mode, situation, _service = labels["Service"].split()
                    for minute, value in values.items():
                        results[situation, mode, name, minute][ref_id].append((labels, value))
    return {key: read_table(_load_tables(key[2])[0], result) for key, result in results.items()}


def _find_notification(outcome):
    """Return the first notification that names the fault, if any."""
    pattern = outcome.situation.title_pattern
    return next((item for item in outcome.notifications if re.search(pattern, item.title)), None)


def _as_title(row):
    """Format a problem like the title of a notification."""
    service = row.cells["Service"].split()[-1]
    return " ".join(f"{row.cells['Problem']}: {row.cells['Where']} service={service}".split())


def check_problems(store, outcomes):
    """Yield a message for each false alarm, and for each fault that isn't in the first row."""
    problems = _read_problems(store)
    for outcome in outcomes:
        situation = outcome.situation
        where = f"{situation.name} ({outcome.mode}, {store.name})"
        healthy_until = END_MINUTE if situation.title_pattern is None else FAULT_MINUTE
        false_alarms = {
            f"{where}: false alarm: {row}"
            for name in CATALOGS
            for minute in range(healthy_until)
            for row in problems.get((situation.name, outcome.mode, name, minute), ())
            if row.state in _ALARMING_STATES and (situation.name, name) not in _TRUE_BUT_EXPECTED
        }
        yield from sorted(false_alarms)

        if situation.title_pattern and (notification := _find_notification(outcome)):
            name = notification.alerts[0].labels["catalog"]
            minute = math.floor(notification.minute)
            rows = problems.get((situation.name, outcome.mode, name, minute))
            if not rows:
                yield f"{where}: no problem at minute {minute}"
                continue
            # One fault may have several rows, like a link that each of its ends reports.
            first = [row for row in rows if row.cells["Problem"] == rows[0].cells["Problem"]]
            title = "; ".join(map(_as_title, first))
            if rows[0].state not in _ALARMING_STATES or not re.search(
                situation.title_pattern, title
            ):
                yield f"{where}: the first row at minute {minute} is {rows[0]}"


def check_subjects(victoriametrics, outcomes):
    """Yield a message for each notification whose device or peer isn't first in its table.

    That table lists all services, so this needs `extra_label` to select a situation.
    """
    for outcome in outcomes:
        notification = outcome.situation.title_pattern and _find_notification(outcome)
        if not notification:
            continue
        name = notification.alerts[0].labels["catalog"]
        subject = Queries(_load_document(name)).subject
        culprits = [[alert.labels.get(label) for label in subject] for alert in notification.alerts]
        if not all(culprits[0]):
            continue
        run_query = partial(
            victoriametrics.query,
            minute=notification.minute,
            extra_label=[f"namespace={outcome.situation.name}", f"cluster={outcome.mode}"],
        )
        table = _load_tables(name)[1]
        first = read_table(table, query_table(table, run_query))[0]
        is_culprit = list(first.cells.values())[: len(subject)] in culprits
        if first.state not in _ALARMING_STATES or not is_culprit:
            yield f"{outcome.situation.name} ({outcome.mode}): the first subject is {first}"
