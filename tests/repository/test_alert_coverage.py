# SPDX-License-Identifier: Apache-2.0
"""Every failure that a component can report has an alert, and every alert has a runbook.

If no alert reads a failure directly, the note of its event or span must either name the alert that
covers it, or give a reason after "No alert:".
"""

import re

import pytest

from heliograph.catalog import load_document
from heliograph.catalog._mapping.prometheus_names import alert_name
from tests.released.releases import find_latest_release
from tests.support.processes import EXAMPLES, REPOSITORY

CATALOGS = REPOSITORY / "catalogs"
COMPONENTS = ("modboss", "partisan", "gateway", "heliograph")
ALERT_NAME = re.compile(r"\b(?:[A-Z][a-z]+){2,}(?:High|Low|Failing|Stalled|Down)\b")
LOSS_METRICS = {
    "gateway.readings.dropped",
    "heliograph.jsonlines.dropped_lines",
    "heliograph.otel.dropped_items",
    "partisan.broadcast.missed",
    "partisan.message.drops",
    "partisan.message.forces",
}


@pytest.fixture(scope="module")
def documents():
    return {name: load_document(CATALOGS / f"{name}.yaml") for name in COMPONENTS}


def all_alerts(*documents):
    for document in documents:
        for metric in document.metrics.values():
            for alert in metric.alerts:
                yield metric, alert


def role(alert):
    return dict(alert.labels).get("alert_role")


def can_report_failure(event):
    has_result = any(use.field.type == "result" for use in event.metadata)
    return has_result or event.severity in {"warn", "error", "fatal"}


def counts_failures(metric, alert):
    """Return False for alerts on latency and progress, which miss an operation that fails fast."""
    return alert.kind == "failing" or (
        alert.kind == "high" and metric.instrument in {"counter", "sum"}
    )


@pytest.mark.parametrize("component", COMPONENTS)
def test_every_failure_has_an_alert_or_a_reason(documents, component):
    document = documents[component]
    notifying_names = set()
    counted_events = set()
    for metric, alert in all_alerts(document):
        if role(alert) != "context":
            notifying_names.add(alert_name(metric, alert))
            if counts_failures(metric, alert):
                counted_events.update(metric.events)
    failures = [event for event in document.events.values() if can_report_failure(event)]

    uncovered = []
    for event in failures:
        note = (document.spans[event.span] if event.span else event).note or ""
        named_alerts = set(ALERT_NAME.findall(note))
        assert named_alerts <= notifying_names, event.name
        if not (event.name in counted_events or named_alerts or "No alert: " in note):
            uncovered.append(event.name)

    assert failures
    assert uncovered == []


def test_losses_fire_immediately_and_have_no_role(documents):
    settings = {
        metric.name: (alert.threshold, alert.hold, role(alert))
        for metric, alert in all_alerts(*documents.values())
        if metric.name in LOSS_METRICS
    }

    assert settings == dict.fromkeys(LOSS_METRICS, (0, "0s", None))


def test_alertmanager_example_matches_the_catalogs(documents):
    config = (EXAMPLES / "observability/notifications/alertmanager.yaml").read_text()
    roles = {
        alert_name(metric, alert): role(alert) for metric, alert in all_alerts(*documents.values())
    }

    assert set(ALERT_NAME.findall(config)) <= roles.keys()
    assert set(roles.values()) == {None, "cause", "effect", "context"}


@pytest.mark.medium
def test_every_builtin_alert_has_a_runbook():
    paths = [*CATALOGS.glob("*.yaml"), *CATALOGS.glob("beam/*.yaml")]
    alerts = all_alerts(*map(load_document, paths))

    assert [alert_name(metric, alert) for metric, alert in alerts if not alert.note] == []


@pytest.mark.medium
def test_released_alerts_keep_their_names_and_severities(documents, tmp_path):
    def severities(documents):
        return {
            (alert_name(metric, alert), alert.severity) for metric, alert in all_alerts(*documents)
        }

    catalogs = find_latest_release().copy_to(tmp_path / "release") / "catalogs"
    released = [load_document(catalogs / f"{component}.yaml") for component in COMPONENTS]

    assert severities(released) <= severities(documents.values())
