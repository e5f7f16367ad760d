# SPDX-License-Identifier: Apache-2.0
"""Replays the recorded events of real libraries on an Erlang node. See `tests/data/beam`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from heliograph.apps._beam import ExportConfig, Exporter, NodeConfig
from tests.beam.erlang_nodes import ErlangNode
from tests.support.collectors import FakeCollector
from tests.support.waiting import async_wait_until

RECORDINGS = Path(__file__).parents[1] / "data" / "beam"


def replay(node: ErlangNode, recording: str, *scenarios: str) -> None:
    """Replay the scenarios with these labels, or by default the whole recording."""
    path = (RECORDINGS / f"{recording}.terms").as_posix()
    labels = ", ".join(f'<<"{label}">>' for label in scenarios)
    result = node.evaluate(f'replay:run("{path}", [{labels}])')
    assert result == "ok", result


@asynccontextmanager
async def exporting(node: ErlangNode, *catalogs: str, **options) -> AsyncIterator[FakeCollector]:
    """Export a node during the block, and yield a collector that has all data after the block.

    Without catalogs, they are detected. The options are those of `NodeConfig`.
    """
    settings = NodeConfig(
        node.name,
        catalogs or None,
        cookie_file=node.cookie_file,
        epmd_port=node.epmd_port,
        **options,
    )
    with FakeCollector() as collector:
        exporter = Exporter(ExportConfig({node.name: settings}, collector.endpoint()))
        running = asyncio.create_task(exporter.run())
        try:
            await async_wait_until(
                lambda: exporter.state()["nodes"].get(node.name, {}).get("connected")
            )
            yield collector
        finally:
            exporter.stop()
            await running
