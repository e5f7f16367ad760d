# SPDX-License-Identifier: Apache-2.0
"""What a program binds to a context is in all that handlers write."""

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


def test_a_json_line_has_it_and_the_events_own_field_wins(
    telemetry: Telemetry, shop_catalog: Path, tmp_path: Path
) -> None:
    path = tmp_path / "events.jsonl"
    with JsonLines(path, catalog=shop_catalog) as lines:
        telemetry.attach("lines", "shop.order.placed", lines)
        place(telemetry)

    assert json.loads(path.read_text())["metadata"] == {"order_id": "A-17", "tenant": "acme"}


def test_a_log_line_has_it(
    telemetry: Telemetry, shop_catalog: Path, caplog: pytest.LogCaptureFixture
) -> None:
    telemetry.attach("log", "shop.order.placed", LogLine(catalog=shop_catalog))
    with caplog.at_level(logging.INFO):
        place(telemetry)

    assert caplog.messages == ["shop.order.placed count=1 order_id=A-17 tenant=acme"]


def test_the_console_has_it(telemetry: Telemetry, shop_catalog: Path) -> None:
    output = io.StringIO()
    telemetry.attach("console", "shop.order.placed", Console(output, catalog=shop_catalog))
    place(telemetry)

    assert output.getvalue().rstrip().endswith("order_id=A-17  tenant=acme")


def test_captured_events_have_it(telemetry: Telemetry) -> None:
    with capture(telemetry=telemetry) as captured:
        place(telemetry)

    captured.assert_event("shop.order.placed", metadata={"order_id": "A-17", "tenant": "acme"})


def test_a_stream_has_it_and_prints_nothing_sensitive(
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


def test_strict_checks_see_the_events_own_fields_only(
    telemetry: Telemetry, shop_catalog: Path
) -> None:
    with load(shop_catalog).enforce(telemetry=telemetry):
        telemetry.execute("shop.order.seen", {"count": 1})


def test_metadata_that_are_no_mapping_disturb_nobody(telemetry: Telemetry, tmp_path: Path) -> None:
    path = tmp_path / "events.jsonl"
    with JsonLines(path) as lines:
        telemetry.attach("lines", "shop.order.placed", lines)
        telemetry.execute("shop.order.placed", {}, 7)  # type: ignore[arg-type]

    assert json.loads(path.read_bytes())["metadata"] == {"…": 7}
