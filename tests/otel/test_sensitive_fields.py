# SPDX-License-Identifier: Apache-2.0
"""A catalog's sensitive fields don't reach the collector."""

from __future__ import annotations

from contextlib import suppress

from tests.support.bakery import BAKERY_YAML
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting


def test_failed_span_and_its_exception_record_omit_sensitive_fields(
    collector: FakeCollector,
) -> None:
    metadata = {"oven": "left", "customer": "Ada Lovelace"}
    with (
        exporting(collector, BAKERY_YAML) as app,
        suppress(LookupError),
        app.telemetry.span("bakery.bake", metadata),
    ):
        raise LookupError

    (record,) = collector.logs
    assert collector.span("bake bread").attributes["bakery.oven"] == "left"
    assert record.attributes["bakery.oven"] == "left"
    assert "Lovelace" not in repr(collector.batches)
