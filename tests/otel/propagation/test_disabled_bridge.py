# SPDX-License-Identifier: Apache-2.0
"""A service whose export is disabled still forwards the context that it receives."""

from __future__ import annotations

import pytest
from opentelemetry import propagate

import heliograph
from heliograph import Propagator, otel
from tests.support.bakery import bakery_catalog

HEADERS = {
    "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    "baggage": "harbor=Blue%20Bay;ttl=3",
}


@pytest.fixture
def configure(telemetry, monkeypatch):
    """A function that starts a disabled bridge."""
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
    return lambda **options: otel.configure(
        catalogs=bakery_catalog(), telemetry=telemetry, **options
    )


def relay(telemetry):
    outgoing = {}
    with telemetry.propagator.extract(HEADERS), telemetry.span("bakery.bake"):
        telemetry.propagator.inject(outgoing)
    return outgoing


def test_context_is_forwarded_unchanged_until_shutdown(configure, telemetry):
    textmap = propagate.get_global_textmap()
    with configure():
        assert relay(telemetry) == HEADERS
        assert telemetry.list_handlers() == []

    assert relay(telemetry) == {}
    assert propagate.get_global_textmap() is textmap


def test_repeated_shutdown_does_not_stop_another_bridge(configure, telemetry):
    with configure():
        second = configure()
        second.shutdown()
        second.shutdown()

        assert relay(telemetry) == HEADERS
    assert type(telemetry.propagator) is Propagator


def test_propagate_false_forwards_nothing(configure, telemetry):
    with configure(propagate=False):
        assert relay(telemetry) == {}


def test_baggage_is_still_bound_and_sent(configure, telemetry):
    outgoing = {}
    with configure(baggage=["harbor"]):
        with telemetry.propagator.extract(HEADERS):
            assert heliograph.bound() == {"harbor": "Blue Bay"}
        with heliograph.bind(ship="Ada", baggage=True), heliograph.bind(captain="Quill"):
            telemetry.propagator.inject(outgoing)

    assert outgoing == {"baggage": "ship=Ada"}


@pytest.mark.medium
def test_disabled_configuration_file_still_selects_the_propagators(
    telemetry, tmp_path, monkeypatch
):
    file = tmp_path / "otel.yaml"
    file.write_text(
        'file_format: "1.0"\ndisabled: true\npropagator: {composite_list: TraceContext}\n', "utf-8"
    )
    monkeypatch.setenv("OTEL_CONFIG_FILE", str(file))
    textmap = propagate.get_global_textmap()
    try:
        with otel.configure(catalogs=bakery_catalog(), telemetry=telemetry) as bridge:
            assert bridge.disabled
            assert relay(telemetry) == {"traceparent": HEADERS["traceparent"]}
    finally:
        propagate.set_global_textmap(textmap)
