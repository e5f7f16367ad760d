# SPDX-License-Identifier: Apache-2.0
"""Discovery stops with its node, pauses after `leave`, and can share its sources."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

from heliograph.partisan.discovery import DiscoveryConfig, FileSource, ListSource
from heliograph.testing import Captured
from tests.partisan.node.support import Run
from tests.support.cluster import NO_PINGS, make_node, wait_until_connected

ATTEMPT = "partisan.discovery.attempt.start"


def test_discovery_pauses_from_leave_until_the_next_join(
    run: Run, telemetry_events: Captured
) -> None:
    config = DiscoveryConfig(interval=0.5)

    async def main() -> None:
        async with (
            make_node("a") as a,
            make_node("b", discovery=[ListSource(a.listen_addrs)], discovery_config=config) as b,
        ):
            await wait_until_connected([a, b])
            await b.leave()
            polls = len(telemetry_events.named(ATTEMPT))
            await anyio.sleep(2)
            assert len(b.members()) == 1
            assert len(telemetry_events.named(ATTEMPT)) == polls

            await b.join(a.name, a.listen_addrs[0])
            await anyio.sleep(1)
            assert len(telemetry_events.named(ATTEMPT)) > polls

    run(main)


def test_node_that_stops_immediately_does_not_poll(run: Run, telemetry_events: Captured) -> None:
    async def main() -> None:
        async with make_node("a") as a, make_node("b", discovery=[ListSource(a.listen_addrs)]):
            pass

    run(main)
    assert not telemetry_events.named(ATTEMPT)


@pytest.mark.medium
def test_limits_may_be_floats(run: Run) -> None:
    config = DiscoveryConfig(concurrency=16 / 2, max_addresses=1e0)

    async def main() -> None:
        async with make_node("a") as a:
            source = ListSource(a.listen_addrs * 2)
            async with make_node("b", discovery=[source], discovery_config=config) as b:
                await wait_until_connected([a, b])

    run(main)


@pytest.mark.medium
def test_nodes_that_share_a_file_source_both_notice_a_change(
    run: Run, tmp_path: Path, telemetry_events: Captured
) -> None:
    file = tmp_path / "nodes"
    file.write_text("")
    options = {
        "discovery": [FileSource(file)],
        "discovery_config": DiscoveryConfig(backoff=60),
        "protocol": NO_PINGS,
    }

    async def main() -> None:
        async with make_node("a", **options) as a:
            await anyio.sleep(0.5)
            async with make_node("b", **options) as b:
                await anyio.sleep(0.25)
                file.write_text("# changed")
                await anyio.sleep(2)
                pollers = [event.metadata["node"] for event in telemetry_events.named(ATTEMPT)]
                assert sorted(pollers) == [a.name, a.name, b.name, b.name]

    run(main)
