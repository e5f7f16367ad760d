# SPDX-License-Identifier: Apache-2.0
"""The uptime from which `HeliographServiceDown` detects deaths and crash loops."""

import asyncio

from heliograph.catalog import Catalog
from heliograph.otel._backends.bridge_monitor import BridgeMonitor
from heliograph.otel._bridge_parts import BridgeParts
from heliograph.testing import capture
from tests.support.virtual_time import virtual_time


@virtual_time
async def test_uptime_continues_when_reports_restart_after_a_fork(telemetry):
    reports = BridgeMonitor(BridgeParts(Catalog([]), telemetry))

    with capture("heliograph.otel.running", telemetry=telemetry) as events:
        await asyncio.sleep(60)
        reports.report()
        reports.restart()
        await asyncio.sleep(60)
        reports.report()

    assert [round(event.measurements["uptime"] / 1e9) for event in events] == [60, 120]
