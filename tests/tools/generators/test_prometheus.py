# SPDX-License-Identifier: Apache-2.0
"""Translation of metric and attribute names to Prometheus names."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph._tools.generators.prometheus import labels, selector
from heliograph.catalog._mapping.exported import OtelInstrument
from heliograph.catalog._mapping.prometheus_names import label_name, metric_name, metric_names
from heliograph.catalog._model import Document

METRIC_NAME = re.compile(r"[a-zA-Z_:][a-zA-Z0-9_:]*")
LABEL_NAME = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")

_BRACKETED = ("degF", "degF_", "[degF]")
_RISE = ("ppm", "[ppm]")


@pytest.mark.parametrize(
    ("name", "unit", "instrument", "expected"),
    [
        ("modboss.read.duration", "s", "histogram", "modboss_read_duration_seconds"),
        ("process.memory.usage", "By", "gauge", "process_memory_usage_bytes"),
        ("http.requests", "{request}", "counter", "http_requests_total"),
        ("http.requests.total", "{request}", "counter", "http_requests_total"),
        ("http.total.requests", "", "counter", "http_requests_total"),
        ("cpu.utilization", "1", "gauge", "cpu_utilization_ratio"),
        ("cpu.ratio", "1", "gauge", "cpu_ratio"),
        ("cpu.utilization", "1", "updowncounter", "cpu_utilization"),
        ("things", "1", "counter", "things_total"),
        ("io", "By/s", "gauge", "io_bytes_per_second"),
        ("io", "{packet}/s", "gauge", "io_per_second"),
        ("bytes.per.second", "By/s", "gauge", "bytes_per_second"),
        ("wait", "ms", "histogram", "wait_milliseconds"),
        ("wait.seconds", "s", "histogram", "wait_seconds"),
        ("price", "EUR", "gauge", "price_EUR"),
        ("odd", "kBy", "gauge", "odd_kBy"),
        ("fuel", "l/(100.km)", "gauge", "fuel_l_per_100_km"),
        ("temperature", "Cel", "gauge", "temperature_celsius"),
        ("share", "%", "gauge", "share_percent"),
        ("(lambda).executions(#)", "", "gauge", "lambda_executions"),
        ("2nd.try", "", "gauge", "_2nd_try"),
        ("", "", "gauge", "_"),
    ],
)
def test_metric_name_follows_the_specification(
    name: str, unit: str, instrument: OtelInstrument, expected: str
) -> None:
    assert metric_name(name, unit, instrument) == expected


@pytest.mark.medium
@given(name=st.text(), unit=st.text(), instrument=st.sampled_from(get_args(OtelInstrument)))
def test_metric_name_is_always_valid(name: str, unit: str, instrument: OtelInstrument) -> None:
    translated = metric_name(name, unit, instrument)

    assert METRIC_NAME.fullmatch(translated)
    assert "__" not in translated


@pytest.mark.medium
@given(st.text())
def test_label_name_is_always_valid(attribute: str) -> None:
    assert LABEL_NAME.fullmatch(label_name(attribute))


def test_labels_are_attributes_with_underscores() -> None:
    assert label_name("error.type") == "error_type"
    assert label_name("2nd") == "key_2nd"
    assert label_name("") == "key_"


# On /metrics, in Prometheus 3 and in VictoriaMetrics. Prometheus' names are what its translator
# gives (prometheus/otlptranslator 1.0.0).
@pytest.mark.parametrize(
    ("name", "unit", "instrument", "expected"),
    [
        ("room.co2", "[ppm]", "gauge", {"room_co2_ppm", "room_co2_ppm_", "room_co2_[ppm]"}),
        ("room.warmth", "[degF]", "histogram", {f"room_warmth_{unit}" for unit in _BRACKETED}),
        (
            "tank.level",
            "m[H2O]",
            "updowncounter",
            {"tank_level_m_H2O", "tank_level_m_H2O_", "tank_level_m[H2O]"},
        ),
        (
            "pump.leaks",
            "[psi]",
            "counter",
            {"pump_leaks_psi_total", "pump_leaks_psi__total", "pump_leaks_[psi]_total"},
        ),
        ("room.rise", "[ppm]/s", "gauge", {f"room_rise_{unit}_per_second" for unit in _RISE}),
        ("meter.energy", "kW.h", "counter", {"meter_energy_kW_h_total", "meter_energy_kW.h_total"}),
        ("pump.flow", "{litre}/s", "gauge", {"pump_flow_per_second"}),
        (
            "pump.second.flow",
            "{litre}/s",
            "gauge",
            {"pump_second_flow", "pump_second_flow_per_second"},
        ),
        ("bytes.per.second", "By/s", "gauge", {"bytes_per_second", "bytes_per_second_per_second"}),
        ("room.humidity", "%{rh}", "gauge", {"room_humidity", "room_humidity_percent"}),
        ("link.io", "By{sent}", "counter", {"link_io_total", "link_io_bytes_total"}),
        ("meter.power", "V.A{reactive}", "gauge", {"meter_power", "meter_power_V_A"}),
        ("cpu.use", "1", "gauge", {"cpu_use_ratio", "cpu_use"}),
        ("cpu.use", "1", "updowncounter", {"cpu_use", "cpu_use_ratio"}),
        ("cpu.use", "1", "histogram", {"cpu_use"}),
        ("read.duration", "s", "histogram", {"read_duration_seconds"}),
    ],
)
def test_metric_names_cover_every_backend(
    name: str, unit: str, instrument: OtelInstrument, expected: set[str]
) -> None:
    found = metric_names(name, unit, instrument)

    assert set(found) == expected
    assert found[0] == metric_name(name, unit, instrument)


def test_selector_matches_every_backend_name(full_catalog: Document) -> None:
    metric = full_catalog.metrics["all.last"]
    bracketed = replace(metric, unit="[ppm]")

    assert selector(metric) == "all_last_bytes"
    assert selector(metric, 'job="x"') == 'all_last_bytes{job="x"}'
    assert selector(bracketed, 'job="x"', "_sum") == (
        r"""{job="x", __name__=~"all_last_ppm_sum|all_last_ppm__sum|all_last_\\[ppm\\]_sum"}"""
    )


def test_tags_become_labels(full_catalog: Document) -> None:
    assert labels(full_catalog.metrics["all.work.duration"], full_catalog) == (
        "server_address",
        "error_type",
    )
