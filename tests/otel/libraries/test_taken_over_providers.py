# SPDX-License-Identifier: Apache-2.0
"""A provider whose private attributes were renamed is left as it is, instead of half converted."""

from __future__ import annotations

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.resources import Resource

from heliograph.otel.libraries.shared_instruments import Meters
from heliograph.otel.libraries.taken_over_providers import take_over
from heliograph.otel.recording.sdk_names import SdkLoggerProvider


def test_meter_provider_with_a_renamed_attribute_keeps_working():
    reader = InMemoryMetricReader()
    provider, replacement = MeterProvider([reader]), Meters(Resource({}))
    meter = provider.get_meter("shop")
    orders = meter.create_counter("orders")
    del meter._instrument_id_instrument

    assert not take_over("metrics", provider, replacement)

    assert type(provider) is MeterProvider
    orders.add(3)
    assert '"value": 3' in reader.get_metrics_data().to_json()
    provider.shutdown()
    replacement.shutdown()


def test_logger_provider_with_a_renamed_attribute_keeps_its_loggers():
    provider = SdkLoggerProvider(shutdown_on_exit=False)
    intact, renamed = provider.get_logger("intact"), provider.get_logger("renamed")
    provider._active_loggers = [intact, renamed]  # fix the order
    del renamed._instrumentation_scope
    before = dict(vars(intact))

    assert not take_over("logs", provider, SdkLoggerProvider(shutdown_on_exit=False))

    assert vars(intact) == before
