# SPDX-License-Identifier: Apache-2.0
"""Bound fields appear in the output of handlers, captures and streams."""

from __future__ import annotations

import asyncio
import io
import json
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

import heliograph
from heliograph import Telemetry
from heliograph.catalog import load
from heliograph.handlers import Console, JsonLines, LogLine
from heliograph.stream import events
from heliograph.testing import capture


@pytest.fixture(autouse=True)
def bound() -> Iterator[None]:
    with heliograph.bind(tenant="acme", order_id="A-1", card="card-4242"):
        yield


def place(telemetry: Telemetry) -> None:
    telemetry.execute("shop.order.placed", {"count": 1}, {"order_id": "A-17"})


def test_json_line_includes_bound_fields_unless_the_event_overrides_them(
    telemetry: Telemetry, shop_catalog: Path, tmp_path: Path
) -> None:
    path = tmp_path / "events.jsonl"
    with JsonLines(path, catalog=shop_catalog) as lines:
        telemetry.attach("lines", "shop.order.placed", lines)
        place(telemetry)

    assert json.loads(path.read_text())["metadata"] == {"order_id": "A-17", "tenant": "acme"}


@pytest.mark.medium
def test_log_line_includes_bound_fields(
    telemetry: Telemetry, shop_catalog: Path, caplog: pytest.LogCaptureFixture
) -> None:
    telemetry.attach("log", "shop.order.placed", LogLine(catalog=shop_catalog))
    with caplog.at_level(logging.INFO):
        place(telemetry)

    assert caplog.messages == ["shop.order.placed count=1 order_id=A-17 tenant=acme"]


@pytest.mark.medium
def test_console_includes_bound_fields(telemetry: Telemetry, shop_catalog: Path) -> None:
    output = io.StringIO()
    telemetry.attach("console", "shop.order.placed", Console(output, catalog=shop_catalog))
    place(telemetry)

    assert output.getvalue().rstrip().endswith("order_id=A-17  tenant=acme")


@pytest.mark.medium
def test_captured_events_include_bound_fields(telemetry: Telemetry) -> None:
    with capture(telemetry=telemetry) as captured:
        place(telemetry)

    captured.assert_event("shop.order.placed", metadata={"order_id": "A-17", "tenant": "acme"})


def test_stream_includes_bound_fields_and_omits_sensitive_ones_from_its_repr(
    telemetry: Telemetry, shop_catalog: Path
) -> None:
    async def read() -> None:
        async with (
            events("shop.order.placed", telemetry=telemetry) as every,
            load(shop_catalog).stream("shop.order.*", telemetry=telemetry) as discreet,
        ):
            place(telemetry)
            assert (await anext(every)).metadata["tenant"] == "acme"
            snapshot = await anext(discreet)
            assert snapshot.metadata["card"] == "card-4242"
            assert "acme" in str(snapshot)
            assert "card-4242" not in str(snapshot)

    asyncio.run(read())


def test_enforce_ignores_bound_fields(telemetry: Telemetry, shop_catalog: Path) -> None:
    with load(shop_catalog).enforce(telemetry=telemetry):
        telemetry.execute("shop.order.seen", {"count": 1})


@pytest.mark.medium
def test_non_mapping_metadata_is_written_without_bound_fields(
    telemetry: Telemetry, tmp_path: Path
) -> None:
    path = tmp_path / "events.jsonl"
    with JsonLines(path) as lines:
        telemetry.attach("lines", "shop.order.placed", lines)
        telemetry.execute("shop.order.placed", {}, 7)  # type: ignore[arg-type]

    assert json.loads(path.read_bytes())["metadata"] == {"…": 7}
