# SPDX-License-Identifier: Apache-2.0
"""A job is monitored separately in each environment."""

import pytest
import yaml

from heliograph._tools.generators import alerts
from heliograph.catalog import load_text
from tests.alerting.schedules.evaluators import Group, run_evaluator
from tests.support.metric_stores import STORES

pytestmark = pytest.mark.slow

ENVIRONMENT = "deployment_environment_name"
MINUTES = 30
MILL = """
catalog: mill
version: 1.0.0
brief: A mill
spans:
  mill.sync: {brief: A job, schedule: {every: 5m, retired: RETIRED}}
"""


@pytest.mark.parametrize("database", STORES)
@pytest.mark.parametrize(
    ("retired", "overdue"),
    [
        ("{}", {"production", ""}),
        (f'{{{ENVIRONMENT}: ""}}', {"production"}),
        (f"{{{ENVIRONMENT}: production}}", {""}),
    ],
)
def test_staging_does_not_hide_an_overdue_job(database, retired, overdue, foreign_tool, tmp_path):
    document = load_text(MILL.replace("RETIRED", retired))
    rules = yaml.safe_load(alerts.render(document))["groups"][0]["rules"]

    with run_evaluator(database, foreign_tool, tmp_path) as evaluator:
        series = [
            (
                {"__name__": "mill_sync_last_end_seconds", "job": "mill", ENVIRONMENT: environment},
                {minute: evaluator.epoch_s + 60 * minute for minute in range(minutes)},
            )
            for environment, minutes in {"staging": MINUTES, "production": 3, "": 3}.items()
        ]
        [firing] = evaluator.evaluate([Group(rules, 60, MINUTES, series)])

    assert {alert.labels.get(ENVIRONMENT, "") for alert in firing} == overdue
