# SPDX-License-Identifier: Apache-2.0
"""What leaves the process of an operation that failed."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest
from opentelemetry import trace

from tests.otel.bridge_harness import BridgeHarness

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

    said = {"bakery.oven": "left", "bakery.loaves": 7, "bakery.heat": 220.0}
    assert said.items() <= dict(harness.span("bake bread").attributes or {}).items()
    (record,) = harness.log_records()
    assert said.items() <= dict(record.log_record.attributes or {}).items()


def test_a_failure_does_not_replace_what_the_start_calls_kind_and_reason(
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
