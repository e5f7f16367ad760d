# SPDX-License-Identifier: Apache-2.0
"""The exposition formats, checked with Prometheus' parsers."""

from __future__ import annotations

import logging
import math
import subprocess
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import prometheus_client
import prometheus_client.openmetrics.exposition
import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.openmetrics.parser import text_string_to_metric_families as openmetrics
from prometheus_client.parser import text_string_to_metric_families as plain

from heliograph import Telemetry, catalog, metrics
from heliograph.metrics._points import HistogramPoint, MetricPoints, NumberPoint
from heliograph.metrics._prometheus_text import exposition, target_info

EVENT = "shop.order"
EVERYTHING = Path(__file__).parents[1] / "data" / "everything.yaml"


def text_of(
    *definitions: metrics.Definition, events: list[Any], span: Any = None, **options: Any
) -> str:
    telemetry = Telemetry()
    with metrics.Aggregate(definitions, telemetry=telemetry, exemplar=lambda: span) as aggregate:
        for measurements, metadata in events:
            telemetry.execute(EVENT, measurements, metadata)
        return exposition(aggregate.collect(), **options)


def samples(text: str, parse: Any = plain) -> dict[Any, float]:
    return {
        (each.name, *sorted(each.labels.items())): each.value
        for family in parse(text)
        for each in family.samples
    }


@pytest.mark.parametrize(("parse", "chosen"), [(plain, False), (openmetrics, True)])
def test_both_formats_contain_the_same_samples(parse: Any, chosen: bool) -> None:
    text = text_of(
        metrics.counter("shop.orders", event=EVENT, tags=["country"], description='A "\\"\n'),
        metrics.sum("shop.stock", event=EVENT, measurement="m", monotonic=False),
        metrics.last_value("shop.load", event=EVENT, measurement="m", unit="By"),
        metrics.histogram("shop.time", event=EVENT, measurement="m", unit="s", buckets=[1, 2.5]),
        events=[({"m": 1}, {"country": 'a"\\\nb'}), ({"m": 2}, {"country": "c"}), ({"m": 9}, {})],
        openmetrics=chosen,
    )

    assert samples(text, parse) == {
        ("shop_orders_total", ("country", 'a"\\\nb')): 1,
        ("shop_orders_total", ("country", "c")): 1,
        ("shop_orders_total",): 1,
        ("shop_stock",): 12,
        ("shop_load_bytes",): 9,
        ("shop_time_seconds_bucket", ("le", "1.0")): 1,
        ("shop_time_seconds_bucket", ("le", "2.5")): 2,
        ("shop_time_seconds_bucket", ("le", "+Inf")): 3,
        ("shop_time_seconds_sum",): 12,
        ("shop_time_seconds_count",): 3,
    }
    assert {family.documentation for family in parse(text)} == {"", 'A "\\"\n'}


def test_colliding_labels_are_joined_and_values_are_stringified() -> None:
    text = text_of(
        metrics.counter("shop.orders", event=EVENT, tags=["a.b", "a_b", "paid", "size"]),
        events=[({}, {"a.b": "x", "a_b": "y", "paid": True, "size": 2})],
    )

    assert 'shop_orders_total{a_b="x;y",paid="true",size="2"} 1\n' in text


def test_label_names_follow_the_opentelemetry_specification() -> None:
    """Runs of other characters become one underscore; joined values are sorted by key."""
    text = text_of(
        metrics.counter("shop.orders", event=EVENT, tags=["c_d", "a..b", "c.d", "__name__"]),
        events=[({}, {"a..b": "x", "c_d": "2nd", "c.d": "1st", "__name__": "y"})],
    )

    assert 'shop_orders_total{c_d="1st;2nd",a_b="x",_name_="y"} 1\n' in text


@pytest.mark.parametrize(("parse", "chosen"), [(plain, False), (openmetrics, True)])
def test_histogram_tag_named_le_is_renamed(parse: Any, chosen: bool) -> None:
    text = text_of(
        metrics.histogram("t", event=EVENT, measurement="m", buckets=[1], tags=["le"]),
        metrics.sum("last", event=EVENT, measurement="m", tags=["le"], monotonic=False),
        events=[({"m": 1}, {"le": "north"})],
        openmetrics=chosen,
    )

    found = samples(text, parse)
    assert found["t_bucket", ("exported_le", "north"), ("le", "1.0")] == 1
    assert found["last", ("le", "north")] == 1


def test_series_with_empty_and_missing_tags_are_merged() -> None:
    options: Any = {"event": EVENT, "measurement": "m", "tags": ["who"]}
    text = text_of(
        metrics.sum("shop.sold", **options),
        metrics.histogram("shop.time", buckets=[5, 10], **options),
        metrics.histogram("shop.wide", buckets="exponential", **options),
        metrics.last_value("shop.load", unit="By", **options),
        events=[({"m": 5}, {"who": ""}), ({"m": 7}, {}), ({"m": 1}, {"who": "x"})],
    )

    found = samples(text)
    assert found["shop_sold_total",] == found["shop_time_sum",] == found["shop_wide_sum",] == 12
    assert found["shop_time_bucket", ("le", "5.0")] == 1
    assert found["shop_time_bucket", ("le", "10.0")] == found["shop_wide_count",] == 2
    assert found["shop_load_bytes",] == 7
    assert len(text.splitlines()) == 8 + len(found)


def test_true_and_1_are_distinct_label_values() -> None:
    text = text_of(
        metrics.counter("shop.orders", event=EVENT, tags=["paid"]),
        events=[({}, {"paid": paid}) for paid in (True, 1, 1.0)],
    )

    assert samples(text) == {
        ("shop_orders_total", ("paid", paid)): 1 for paid in ("true", "1", "1.0")
    }


def test_two_metrics_of_one_name_and_kind_are_one_family() -> None:
    text = text_of(
        metrics.counter("shop.order", event=EVENT, tags=["a"]),
        metrics.sum("shop.order.total", event=EVENT, measurement="m", tags=["b"]),
        events=[({"m": 3}, {"a": 1, "b": 2})],
    )

    [family] = plain(text)
    assert [sample.value for sample in family.samples] == [1, 3]


def test_second_type_for_one_name_is_omitted() -> None:
    text = text_of(
        metrics.last_value("shop.load", event=EVENT, measurement="m", unit="s"),
        metrics.histogram("shop.load.seconds", event=EVENT, measurement="m", unit="s"),
        events=[({"m": 1}, {})],
    )

    assert [family.type for family in plain(text)] == ["gauge"]


def test_colliding_metric_is_omitted_and_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    definitions = [
        metrics.counter("shop.sale", event=EVENT),
        metrics.sum("shop.sale.total", event=EVENT, measurement="m"),
    ]
    with caplog.at_level(logging.WARNING):
        texts = {text_of(*definitions, events=[({"m": 3}, {})]) for _ in range(2)}

    assert [samples(text) for text in texts] == [{("shop_sale_total",): 1}]
    (said,) = caplog.messages
    assert "shop.sale.total of heliograph.metrics is omitted from /metrics" in said
    assert "collides with shop.sale of heliograph.metrics" in said


def test_metric_of_two_aggregates_appears_once(caplog: pytest.LogCaptureFixture) -> None:
    telemetry = Telemetry()
    definition = metrics.counter("shop.orders", event=EVENT)
    with (
        metrics.Aggregate([definition], telemetry=telemetry) as one,
        metrics.Aggregate([definition], telemetry=telemetry) as two,
    ):
        telemetry.execute(EVENT, {}, {})
        text = exposition([*one.collect(), *two.collect()])

    assert text.count("shop_orders_total 1") == 1
    assert not caplog.messages


@pytest.mark.parametrize(("parse", "chosen"), [(plain, False), (openmetrics, True)])
def test_gauge_that_collides_with_a_histogram_series_is_renamed(parse: Any, chosen: bool) -> None:
    text = text_of(
        metrics.last_value("till.wait.count", event=EVENT, measurement="m", unit="{person}"),
        metrics.histogram("till.wait", event=EVENT, measurement="m", buckets=[5]),
        metrics.counter("till.wait.sum", event=EVENT),
        events=[({"m": 3}, {}), ({"m": 4}, {})],
        openmetrics=chosen,
    )

    found = samples(text, parse)
    assert found["till_wait_count_value",] == 4
    assert found["till_wait_count",] == found["till_wait_sum_total",] == 2
    assert found["till_wait_sum",] == 7


def test_counter_and_gauge_can_share_a_name_in_openmetrics() -> None:
    definitions = [
        metrics.counter("shop.jobs", event=EVENT),
        metrics.last_value("shop.jobs", event=EVENT, measurement="m", unit="{job}"),
    ]
    points = []
    for each in definitions:
        telemetry = Telemetry()
        with metrics.Aggregate([each], telemetry=telemetry, exemplar=lambda: (1, 2)) as aggregate:
            telemetry.execute(EVENT, {"m": 5}, {})
            points += aggregate.collect()

    assert samples(exposition(points, openmetrics=True), openmetrics) == {
        ("shop_jobs_total",): 1,
        ("shop_jobs",): 5,
    }


def test_target_info_has_the_info_type_in_openmetrics() -> None:
    definition = metrics.Definition("target.info", "last_value", (), unit="")
    points = (NumberPoint({"service.name": "shop"}, None, 0, 1),)
    found = MetricPoints(definition, "cumulative", points)

    [family] = openmetrics(exposition([found], openmetrics=True))
    assert (family.name, family.type) == ("target", "info")
    assert samples(exposition([found])) == {("target_info", ("service_name", "shop")): 1}


def test_histogram_with_negative_bounds_has_no_sum() -> None:
    definition = metrics.histogram(
        "till.drift", event=EVENT, measurement="m", unit="s", measurement_unit="ms", buckets=[-1, 0]
    )
    text = text_of(
        definition, events=[({"m": m}, {}) for m in (-2000, -1000.0, -1, 5)], openmetrics=True
    )

    assert samples(text, openmetrics) == {
        ("till_drift_seconds_bucket", ("le", "-1.0")): 2,
        ("till_drift_seconds_bucket", ("le", "0.0")): 3,
        ("till_drift_seconds_bucket", ("le", "+Inf")): 4,
    }


def test_bounds_are_formatted_as_in_go() -> None:
    bounds = [1e-10, 0.0001, 1, 999_999, 1e6, 2**20, 12_345_678.5, 1e10, 1e17]
    definition = metrics.histogram("t", event=EVENT, measurement="m", buckets=bounds)
    found = samples(text_of(definition, events=[({"m": 0}, {})], openmetrics=True), openmetrics)

    assert [dict(labels)["le"] for name, *labels in found if name == "t_bucket"] == [
        *("1e-10", "0.0001", "1.0", "999999.0", "1e+06", "1.048576e+06"),
        *("1.23456785e+07", "1e+10", "1e+17", "+Inf"),
    ]


def test_exponential_buckets_become_powers_of_two() -> None:
    definition = metrics.histogram("t", event=EVENT, measurement="m", buckets="exponential")
    values = [0, 0.5, 0.75, 1, 3, 4]
    text = text_of(definition, events=[({"m": value}, {}) for value in values])
    wide = text_of(definition, events=[({"m": value}, {}) for value in [1e-300, 1, 1.7e308]])

    for found, counted in ((text, values), (wide, [1e-300, 1, 1.7e308])):
        for (name, *labels), count in samples(found).items():
            if name == "t_bucket":
                bound = float(dict(labels)["le"])
                assert count == len([value for value in counted if value <= bound])
                assert bound in {0, math.inf} or math.frexp(bound)[0] == 0.5


def test_quantiles_lie_within_the_exponential_bucket_that_holds_them() -> None:
    """All series have the bounds of both, so that their buckets can be added up."""
    definition = metrics.histogram(
        "t", event=EVENT, measurement="m", buckets="exponential", tags=["till"]
    )
    events = [({"m": value}, {"till": str(value)}) for value in (7200, 7200, 3, 0)]

    found = samples(text_of(definition, events=events))

    bounds = [0.0, *(2.0**power for power in range(-7, 25)), math.inf]
    buckets: dict[str, dict[float, float]] = {}
    for (name, *labels), count in found.items():
        if name == "t_bucket":
            tags = dict(labels)
            buckets.setdefault(tags["till"], {})[float(tags["le"])] = count
    assert {till: [*each] for till, each in buckets.items()} == dict.fromkeys(buckets, bounds)
    assert buckets["7200"] == {bound: 2.0 * (bound > 7200) for bound in bounds}
    assert buckets["3"] == {bound: 1.0 * (bound > 3) for bound in bounds}


@pytest.mark.parametrize(("unit", "second"), [("s", 1), ("ms", 1e3), ("ns", 1e9), ("{item}", 100)])
@pytest.mark.parametrize("outlier", [20, 1e9])
def test_exponential_buckets_of_replicas_sum_to_the_true_quantile(
    unit: str, second: float, outlier: float
) -> None:
    definition = metrics.histogram(
        "t", event=EVENT, measurement="m", unit=unit, buckets="exponential"
    )
    summed: dict[float, float] = {}
    for replica in [0] * 10, [0.01] * 10, [0.2] * 10 + [outlier]:
        text = text_of(definition, events=[({"m": value * second}, {}) for value in replica])
        for (name, *labels), count in samples(text).items():
            if name.endswith("_bucket"):
                bound = float(dict(labels)["le"])
                summed[bound] = summed.get(bound, 0) + count

    p95 = min(bound for bound, count in summed.items() if count >= 0.95 * summed[math.inf])
    assert 0.2 <= p95 / second < 0.4


def test_only_openmetrics_has_exemplars() -> None:
    definitions = [
        metrics.counter("shop.orders", event=EVENT),
        metrics.histogram("shop.time", event=EVENT, measurement="m", buckets=[1, 2]),
        metrics.last_value("shop.load", event=EVENT, measurement="m"),
    ]
    events = [({"m": value}, {}) for value in (8, 0.5, 7)]
    text = text_of(*definitions, events=events, span=(10, 11), openmetrics=True)

    found = {
        (sample.name, sample.labels.get("le")): (sample.exemplar.labels, sample.exemplar.value)
        for family in openmetrics(text)
        for sample in family.samples
        if sample.exemplar is not None
    }
    ids = {"trace_id": f"{10:032x}", "span_id": f"{11:016x}"}
    assert found == {
        ("shop_orders_total", None): (ids, 1),
        ("shop_time_bucket", "1.0"): (ids, 0.5),
        ("shop_time_bucket", "+Inf"): (ids, 7),
    }
    assert " # {" not in text_of(*definitions, events=events, span=(10, 11))


def test_label_value_may_contain_the_exemplar_separator() -> None:
    text = text_of(
        metrics.histogram("shop.time", event=EVENT, measurement="m", buckets=[1], tags=["till"]),
        events=[({"m": 3}, {"till": "a # b"})],
        span=(10, 11),
        openmetrics=True,
    )

    found = samples(text, openmetrics)
    assert found["shop_time_bucket", ("le", "+Inf"), ("till", "a # b")] == 1


def test_overflow_exemplar_carries_the_dropped_labels() -> None:
    """The labels are included only if they fit in the 128 characters that OpenMetrics allows."""
    definition = metrics.counter("n", event=EVENT, tags=["a", "span.id"], cardinality_limit=1)
    labels = []
    for tag in ("short", "long" * 20):
        text = text_of(
            definition,
            events=[({}, {}), ({}, {"a": tag, "span.id": "other"})],
            span=(10, 11),
            openmetrics=True,
        )
        [family] = openmetrics(text)
        [exemplar] = [each.exemplar for each in family.samples if each.labels]
        labels.append(exemplar.labels)

    ids = {"trace_id": f"{10:032x}", "span_id": f"{11:016x}"}
    assert labels == [{**ids, "a": "short"}, ids]


def test_scope_label_separates_metrics_with_the_same_name() -> None:
    definitions = [
        metrics.Definition("http.time", "sum", (EVENT,), "m", scope=metrics.Scope(scope))
        for scope in ("requests", "urllib3")
    ]
    definitions = [replace(each, tags=(metrics.Tag("to", "to"),)) for each in definitions]
    events = [({"m": 3}, {"to": "a"}), ({"m": 4}, {"to": "b"})]
    text = text_of(*definitions, events=events, scopes=True)

    assert samples(text) == {
        ("http_time_total", ("otel_scope_name", library), ("to", to)): value
        for library in ("requests", "urllib3")
        for to, value in (("a", 3), ("b", 4))
    }


@pytest.mark.parametrize(("parse", "chosen"), [(plain, False), (openmetrics, True)])
def test_text_of_prometheus_client_is_merged(parse: Any, chosen: bool) -> None:
    registry = prometheus_client.CollectorRegistry()
    prometheus_client.Counter("shop_orders", "Orders", registry=registry).inc(2)
    prometheus_client.Gauge("shop_load", "Load", registry=registry).set(0.5)
    prometheus_client.Info("shop_build", "Build", registry=registry).info({"version": "4"})
    encoder = prometheus_client.openmetrics.exposition if chosen else prometheus_client.exposition
    given = encoder.generate_latest(registry).decode().removesuffix("# EOF\n")
    text = text_of(
        metrics.counter("shop.orders", event=EVENT),
        metrics.histogram("shop.load", event=EVENT, measurement="m", buckets=[1]),
        events=[({"m": 1}, {})],
        openmetrics=chosen,
        scopes=True,
        given=[given, given.replace("shop_load", "shop_free")],
    )

    found = samples(text, parse)
    assert {key: value for key, value in found.items() if "created" not in key[0]} == {
        ("shop_orders_total",): 2,
        ("shop_orders_total", ("otel_scope_name", "heliograph.metrics")): 1,
        ("shop_load",): 0.5,
        ("shop_free",): 0.5,
        ("shop_build_info", ("version", "4")): 1,
    }


def test_version_and_schema_labels_separate_scopes() -> None:
    scopes = [
        metrics.Scope("http", "1"),
        metrics.Scope("http", "2"),
        metrics.Scope("http", "1", "https://example.org/1"),
    ]
    definitions = [metrics.Definition("n", "sum", (EVENT,), "m", scope=each) for each in scopes]
    points = (NumberPoint({}, 0, 0, 3),)
    text = exposition(
        [MetricPoints(each, "cumulative", points) for each in definitions], scopes=True
    )

    assert samples(text) == {
        ("n_total", ("otel_scope_name", "http"), ("otel_scope_version", "1")): 3,
        ("n_total", ("otel_scope_name", "http"), ("otel_scope_version", "2")): 3,
        (
            "n_total",
            ("otel_scope_name", "http"),
            ("otel_scope_schema_url", "https://example.org/1"),
            ("otel_scope_version", "1"),
        ): 3,
    }


@pytest.mark.medium
@pytest.mark.parametrize(("parse", "chosen"), [(plain, False), (openmetrics, True)])
def test_full_catalog_passes_the_parsers_and_promtool(
    parse: Any, chosen: bool, foreign_tool: Callable[[str, str], Path]
) -> None:
    everything = catalog.load(EVERYTHING)
    values: dict[str, Any] = {"string": "x", "int": 3, "float": 1.5, "number": 2, "bool": True}
    values |= {"result": ("error", "x"), "exception": ValueError("x")}
    telemetry = Telemetry()
    with metrics.Aggregate(metrics.from_catalog(everything), telemetry=telemetry) as aggregate:
        for name, event in everything.events.items():
            uses = (*event.measurements, *event.metadata)
            data = {use.key: values.get(use.field.type) for use in uses} | {"duration": 5}
            for word in ("a", "x"):  # the filter of `all.kept` matches only one
                some = {"class": word, "one_of_very_many_words": "gamma_ray"}
                telemetry.execute(name, data, {**data, **some})
        found = aggregate.collect()
    text = exposition(found, openmetrics=chosen, scopes=True)

    assert {each.name for each in found} == everything.metrics.keys()
    assert len(list(parse(text))) == len(everything.metrics)
    if not chosen:
        promtool = foreign_tool("promtool", "prometheus")
        command = [promtool, "check", "metrics"]
        said = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
        # The catalog has chosen the unit.
        assert {line.partition(" ")[2] for line in said.stderr.splitlines()} == {
            'use base unit "seconds" instead of "milliseconds"'
        }


NAMES = ["a", "a.b", "a_b", "a.total"]
PARTS = ["a.count", "a.b.sum", "a.bucket"]
TAGS = st.dictionaries(
    st.sampled_from(["le", "x", "x.y", "x..y", "__name__", "otel.scope.name"]),
    st.sampled_from(["", "x", "x;x", 'a"\\\n', 1, True, 1.0]),
    max_size=3,
)
SCOPES = st.sampled_from([metrics.Scope("a"), metrics.Scope("a", "1"), metrics.Scope("x")])


@st.composite
def any_metric(draw: st.DrawFn) -> MetricPoints:
    instrument = draw(st.sampled_from(["counter", "sum", "last_value", "histogram"]))
    name = draw(st.sampled_from(NAMES if instrument == "histogram" else NAMES + PARTS))
    unit = draw(st.sampled_from(["", "1", "s"]))
    definition = metrics.Definition(
        name, instrument, (), unit=unit, monotonic=draw(st.booleans()), scope=draw(SCOPES)
    )
    histogram = (3, 5, 1, 2, (2.0,), (1, 2))
    points = [
        HistogramPoint(tags, 0, 0, *histogram)
        if instrument == "histogram"
        else NumberPoint(tags, 0, 0, 1)
        for tags in draw(st.lists(TAGS, min_size=1, max_size=4))
    ]
    return MetricPoints(definition, "cumulative", tuple(points))


@pytest.mark.thorough
@given(st.lists(any_metric(), max_size=5), st.booleans())
def test_series_are_unique_for_arbitrary_names(found: Any, scopes: Any) -> None:
    text = exposition(found, scopes=scopes)
    series = Counter(
        (sample.name, *sorted(sample.labels.items()))
        for family in plain(text)
        for sample in family.samples
    )

    assert set(series.values()) <= {1}
    assert samples(exposition(found, scopes=scopes, openmetrics=True), openmetrics).keys() == set(
        series
    )


def test_negative_bounds_are_formatted_as_in_go() -> None:
    definition = metrics.histogram("shop.balance", buckets=[-1_500_000, -100_000])
    point = metrics.HistogramPoint({}, 0, 0, 1, 0, 0, 0, definition.buckets, (0, 0, 1))

    text = exposition([metrics.MetricPoints(definition, "cumulative", (point,))])

    assert 'le="-1.5e+06"' in text
    assert 'le="-100000.0"' in text


def test_help_text_of_prometheus_client_is_unchanged() -> None:
    text = "# HELP old_clients Clients of HTTP 1.0\n# TYPE old_clients gauge\nold_clients 2.0\n"
    assert exposition([], given=[text]) == text.replace("2.0", "2")


def test_counter_series_with_the_same_labels_are_summed() -> None:
    orders = metrics.counter("shop.orders", event=EVENT, tags=["till"])
    text = text_of(orders, events=[({}, {"till": 1}), ({}, {"till": "1"})])
    assert samples(text) == {("shop_orders_total", ("till", "1")): 2}


@pytest.mark.parametrize(
    ("unit", "lines"), [("By", ["# UNIT line_flow_bytes bytes"]), ("By/s", []), ("kW.h", [])]
)
def test_unit_line_is_omitted_if_the_collector_would_repeat_the_unit(
    unit: str, lines: list[str]
) -> None:
    gauge = metrics.last_value("line.flow", event=EVENT, measurement="m", unit=unit)

    text = text_of(gauge, events=[({"m": 1}, {})], openmetrics=True)

    assert [line for line in text.splitlines() if line.startswith("# UNIT")] == lines


def test_every_series_gets_the_environment_and_reserved_labels_are_renamed() -> None:
    telemetry = Telemetry()
    orders = metrics.counter("shop.orders", event=EVENT, tags=["job", "instance"])
    target = target_info({"deployment.environment.name": "staging"}, "The shop")
    with metrics.Aggregate([orders], telemetry=telemetry) as aggregate:
        telemetry.execute(EVENT, {}, {"job": "mail", "instance": "north"})
        text = exposition([target, *aggregate.collect()])

    environment = {"deployment_environment_name": "staging"}
    assert [sample.labels for family in plain(text) for sample in family.samples] == [
        environment,
        {"exported_job": "mail", "exported_instance": "north", **environment},
    ]
