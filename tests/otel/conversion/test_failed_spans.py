# SPDX-License-Identifier: Apache-2.0
"""The telemetry that is exported for a failed operation."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest
from opentelemetry import trace

from tests.otel.bridge_harness import BridgeHarness
from tests.support.bakery import bakery_catalog
from tests.support.exporting import exporting

BAKE = "bakery.bake"


@pytest.mark.parametrize("failure", [LookupError, KeyboardInterrupt, asyncio.CancelledError])
@pytest.mark.parametrize("touched", [False, True])
def test_fields_set_before_a_failure_are_exported(
    create_harness: Callable[..., BridgeHarness], failure: type[BaseException], touched: bool
) -> None:
    harness = create_harness()
    with suppress(failure), harness.telemetry.span(BAKE, {"oven": "left"}) as baking:
        if touched:  # the span is another object then
            trace.get_current_span().set_attribute("bakery.oven", "left")
        baking.measurements["loaves"] = 7
        baking.metadata["heat"] = 220
        raise failure

    expected = {"bakery.oven": "left", "bakery.loaves": 7, "bakery.heat": 220.0}
    assert expected.items() <= dict(harness.span("bake bread").attributes or {}).items()
    (record,) = harness.log_records()
    assert expected.items() <= dict(record.log_record.attributes or {}).items()


def test_failure_does_not_replace_start_fields_named_kind_and_reason(
    create_harness: Callable[..., BridgeHarness],
) -> None:
    harness = create_harness()
    with (
        suppress(LookupError),
        harness.telemetry.span("bakery.sell", {"kind": "rye", "reason": "feast"}),
    ):
        raise LookupError("secret")

    span = harness.span("bakery.sell")
    assert dict(span.attributes or {}) == {
        "bakery.kind": "rye",
        "bakery.reason": "feast",
        "error.type": "LookupError",
    }


@pytest.mark.medium
@pytest.mark.parametrize("name", ["bakery.knead", "undeclared.job"])
def test_exception_is_logged_if_traces_are_not_exported(collector, name):
    with (
        exporting(collector, bakery_catalog(), signals=["logs"], undeclared="export") as app,
        pytest.raises(TimeoutError),
        app.telemetry.span(name),
    ):
        raise TimeoutError

    assert collector.log(f"{name}.exception").attributes["exception.type"] == "TimeoutError"


def test_exception_as_the_reason_for_an_undeclared_span_is_not_a_failure(collector):
    with (
        exporting(collector, bakery_catalog(), undeclared="export") as app,
        app.telemetry.span("job.retry", {"reason": TimeoutError()}),
    ):
        pass

    assert "error.type" not in collector.span("job.retry").attributes
    assert [point.attributes for point in collector.metric("job.retry.duration").points] == [{}]
