# SPDX-License-Identifier: Apache-2.0
"""The span context of a span that has no handlers."""

from __future__ import annotations

from heliograph import Telemetry


def test_supplied_context_is_used_without_handlers() -> None:
    with Telemetry().span("shop.sale", {"telemetry_span_context": "mine"}) as sale:
        assert sale.context == "mine"


def test_generated_context_is_stable_without_handlers() -> None:
    with Telemetry().span("shop.sale") as sale:
        context = sale.context
        assert sale.context == context is not None
