# SPDX-License-Identifier: Apache-2.0
"""The export utilities fail a test when they should, so that it can't pass by accident."""

from __future__ import annotations

import pytest

from tests.support.bakery import BAKERY_YAML
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting, run_script, unreachable_endpoint


@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_flush_exports_over_either_protocol(protocol: str, collector: FakeCollector) -> None:
    with exporting(collector, BAKERY_YAML, protocol=protocol) as app:
        app.telemetry.execute("bakery.door.opened", {"count": 1})
        app.flush()

        assert [log.event_name for log in collector.logs] == ["bakery.door.opened"]


@pytest.mark.medium
def test_exporting_fails_if_data_is_not_delivered() -> None:
    with (
        pytest.raises(AssertionError, match="connection refused"),
        exporting(unreachable_endpoint(), BAKERY_YAML) as app,
    ):
        app.telemetry.execute("bakery.door.opened", {"count": 1})


@pytest.mark.medium
def test_unexpected_exit_code_fails_with_the_output() -> None:
    with pytest.raises(AssertionError, match=r"exit code 1, expected 0:\s+sold out"):
        run_script("raise SystemExit('sold out')")
