# SPDX-License-Identifier: Apache-2.0
"""A deploy that follows the manual's recipe for new node names loses no job and fires no alert."""

import asyncio
import random
from functools import partial

import pytest

from tests.alerting.evaluation import RULE_FILES
from tests.alerting.prometheus import firing_alerts, input_series
from tests.alerting.simulation import END_MINUTE, FAULT_MINUTE, MODES, simulate
from tests.alerting.situations.job_workers import JobFleet

pytestmark = pytest.mark.slow

REPLACEMENTS = 6


async def deploy(world, *, job_duration_s, deadline_s, interval_s, kill=False):
    """Replace the workers and then the shop under load, and check that every job is confirmed."""
    random.seed(0)  # the recipe chooses its workers at random
    failed_requests = world.capture("partisan.request.exception")
    fleet = JobFleet(world, job_duration_s=job_duration_s, deadline_s=deadline_s)
    await fleet.start()
    await world.until(FAULT_MINUTE)

    fleet.is_loaded = True
    for _ in range(REPLACEMENTS):
        await asyncio.sleep(interval_s)
        await fleet.replace_worker()
    if kill:
        await fleet.kill_worker()
    await fleet.replace_shop()
    await asyncio.sleep(interval_s)
    fleet.is_loaded = False

    await world.until(END_MINUTE)
    assert sorted(fleet.confirmed) == fleet.submitted
    assert len(failed_requests) >= REPLACEMENTS


def alerts_during_deploy(promtool, **options):
    """Return the name of each alert that fires, with the mode in which its metrics arrived."""
    series = list(input_series("deploy", simulate(partial(deploy, **options))))
    return {
        (alert.labels["alertname"], alert.labels["cluster"])
        for alert in firing_alerts(promtool, RULE_FILES, series)
        if "cluster" in alert.labels  # all but the heartbeat
    }


@pytest.mark.parametrize(
    ("job_duration_s", "deadline_s", "interval_s"),
    [
        pytest.param(1, 4, 10, id="short_jobs"),
        pytest.param(10, 4, 60, id="canceled_jobs"),
        # Rejections then continue for longer than the `for` of their alert.
        pytest.param(40, 55, 90, id="long_drains"),
    ],
)
def test_routine_deploy_fires_no_alert(promtool, job_duration_s, deadline_s, interval_s):
    assert not alerts_during_deploy(
        promtool, job_duration_s=job_duration_s, deadline_s=deadline_s, interval_s=interval_s
    )


def test_drain_of_over_a_minute_fires_the_alert_for_drops(promtool):
    # The worker reports these drops, so it has to keep running until its next scrape.
    alerts = alerts_during_deploy(promtool, job_duration_s=120, deadline_s=150, interval_s=120)

    assert alerts == {("PartisanMessageDropsHigh", mode) for mode in MODES}


def test_killed_worker_fires_the_alert_for_an_unreachable_peer(promtool):
    alerts = alerts_during_deploy(
        promtool, job_duration_s=1, deadline_s=4, interval_s=10, kill=True
    )

    assert alerts >= {("PartisanMembershipPeerUnreachableHigh", mode) for mode in MODES}
