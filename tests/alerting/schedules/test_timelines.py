# SPDX-License-Identifier: Apache-2.0
"""Each timeline causes exactly the expected alerts, however its metrics are collected."""

from collections import defaultdict

import pytest
import yaml

from heliograph import catalog
from heliograph._tools.generators import alerts
from heliograph._tools.generators.schedules import REASONS
from tests.alerting.schedules.evaluators import Group, run_evaluator
from tests.alerting.schedules.recording import build_catalog, list_modes, record
from tests.alerting.schedules.timelines import DAY, FAULTY, HEALTHY, MINUTE, TIMELINES
from tests.support.metric_stores import STORES

pytestmark = pytest.mark.slow

SERVICE_DOWN = "HeliographServiceDown"


def load_rules(document):
    return yaml.safe_load(alerts.render(document))["groups"][0]["rules"]


@pytest.fixture(scope="module", params=STORES)
def alerts_by_span(request, foreign_tool, tmp_path_factory):
    """Evaluate the timelines. Those of one span share its rules, as separate namespaces."""
    built_in = load_rules(catalog.load("heliograph").documents[0])
    down = next(rule for rule in built_in if rule.get("alert") == SERVICE_DOWN)
    by_span = defaultdict(dict)
    for name, timeline in TIMELINES.items():
        by_span[timeline.job.span][name] = timeline
    with run_evaluator(request.param, foreign_tool, tmp_path_factory.mktemp("jobs")) as evaluator:
        groups = []
        for span, timelines in by_span.items():
            [step_s] = {timeline.job.step for timeline in timelines.values()}
            end_s = max(timeline.end for timeline in timelines.values())
            series = []
            for name, timeline in timelines.items():
                series += record(name, timeline, evaluator.epoch_s)
            rules = [*load_rules(build_catalog(span)), down]
            groups.append(Group(rules, step_s, end_s // step_s, series))
        return dict(zip(by_span, evaluator.evaluate(groups), strict=True))


def select_alerts(alerts_by_span, name, mode):
    """Return a timeline's job alerts, and the times at which its service is down."""
    timeline = TIMELINES[name]
    namespace = f"{name}/{mode}"
    overdue = []
    down_times = []
    for alert in alerts_by_span[timeline.job.span]:
        # The alert of a job that has never run has no namespace.
        if alert.labels.get("namespace", namespace) != namespace or alert.time_s >= timeline.end:
            continue
        if alert.labels["alertname"] == SERVICE_DOWN:
            down_times.append(alert.time_s)
        else:
            overdue.append(alert)
    return sorted(overdue, key=lambda alert: alert.time_s), sorted(down_times)


def list_cases(timelines):
    return [(name, mode) for name, timeline in timelines.items() for mode in list_modes(timeline)]


@pytest.mark.parametrize(("name", "mode"), list_cases(HEALTHY))
def test_healthy_job_fires_no_alert(alerts_by_span, name, mode):
    assert select_alerts(alerts_by_span, name, mode) == ([], [])


@pytest.mark.parametrize(("name", "mode"), list_cases(FAULTY))
def test_faulty_job_fires_one_alert_until_it_succeeds(alerts_by_span, name, mode):
    timeline = FAULTY[name]
    fault = timeline.fault
    step_s = timeline.job.step
    lag_s = 2 * step_s  # for an export, and for one rule to see another's result

    overdue, down_times = select_alerts(alerts_by_span, name, mode)

    times = [alert.time_s for alert in overdue]
    assert fault.start < times[0] <= fault.deadline + 5 * MINUTE + lag_s
    assert times == list(range(times[0], times[-1] + 1, step_s))
    if fault.repair is None:
        assert times[-1] == timeline.end - step_s
    else:
        assert fault.repair - step_s <= times[-1] <= fault.repair + lag_s
    assert REASONS[int(overdue[0].value)].startswith(fault.reason)
    assert {alert.labels.get("mill_task", "") for alert in overdue} == {fault.job.task}
    if timeline.dies_at is None:
        assert down_times == []
    else:
        assert timeline.dies_at < down_times[0] <= timeline.dies_at + 6 * MINUTE + lag_s
        assert down_times[-1] >= min(timeline.dies_at + DAY, timeline.end) - lag_s
