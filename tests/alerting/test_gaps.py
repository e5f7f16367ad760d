# SPDX-License-Identifier: Apache-2.0
"""A gap in the data doesn't look like a burst, in alerts and charts and in either database."""

import pytest
import yaml

from heliograph._tools.generators import alerts
from heliograph.catalog import load_text
from tests.support.dashboards import expand_variables, overview_panels, panel_query
from tests.support.metric_stores import STORES, run_store

pytestmark = pytest.mark.thorough

SHOP = """
catalog: shop
version: 1.0.0
brief: A shop
fields: {size: {type: int, unit: By, brief: Size}}
events:
  shop.refused: {brief: A login was refused}
  shop.uploaded: {brief: A file was uploaded, measurements: [size]}
spans:
  shop.pay: {brief: A payment}
  shop.refund: {brief: A refund}
metrics:
  shop.refusals: {brief: Refusals, instrument: counter, event: shop.refused, alert: {above: 10}}
  shop.losses: {brief: Losses, instrument: counter, event: shop.refused, alert: {above: 0}}
  shop.upload: {brief: Uploads, instrument: sum, event: shop.uploaded, measurement: size}
  shop.pay.duration:
    {brief: Time to pay, instrument: histogram, event: shop.pay, measurement: duration, unit: s,
     tags: [error.type]}
  shop.refund.duration:
    {brief: Time to refund, instrument: histogram, event: shop.refund, measurement: duration,
     unit: s}
  shop.refund.failures:
    {brief: Failed refunds, instrument: counter, event: shop.refund.exception, tags: [error.type]}
"""
GAP = range(20, 40)
LAST_MINUTE = 55


@pytest.fixture(scope="module", params=STORES)
def store(request, foreign_tool, tmp_path_factory):
    executable = foreign_tool(request.param, request.param)
    with run_store(executable, tmp_path_factory.mktemp("store")) as store:
        yield store


def write_counter(store, name, total_at, **labels):
    """Store a sample half a minute before each minute, except in the gap or if it is None."""
    totals = {minute - 0.5: total_at(minute) for minute in range(1, 60) if minute not in GAP}
    samples = {minute: total for minute, total in totals.items() if total is not None}
    store.write([({"__name__": name, **labels}, samples)])


def firing_minutes(store, alert, job):
    [group] = yaml.safe_load(alerts.render(load_text(SHOP)))["groups"]
    [rule] = [rule for rule in group["rules"] if rule["alert"] == alert]
    return [
        minute
        for minute in range(10, LAST_MINUTE)
        if any(labels["job"] == job for labels, _ in store.query(rule["expr"], minute))
    ]


def chart(store, query, job):
    """Return the values of a query's only line, from before the gap until after it."""
    [(_, values)] = store.query_range(expand_variables(query, job=job), 10, LAST_MINUTE)
    return values


def overview_chart(store, title, operation, job):
    targets = overview_panels(load_text(SHOP))[title]["targets"]
    [query] = [target["expr"] for target in targets if target["legendFormat"] == operation]
    return chart(store, query, job)


BURSTS = {
    "steady": (lambda minute: 2 * minute, []),
    "burst_before_the_gap": (lambda minute: 1 + 11 * (minute >= 12), [12, 13, 14, 15, 16]),
    "burst_inside_the_gap": (lambda minute: 1 + 11 * (minute >= 30), []),
    "burst_after_the_gap": (lambda minute: 1 + 11 * (minute >= 41), [41, 42, 43, 44, 45]),
    "new_after_the_gap": (lambda minute: 11 if minute >= 40 else None, [40, 41, 42, 43, 44]),
    "restart_in_the_gap": (lambda minute: 11 if minute >= 40 else 500, [40, 41, 42, 43, 44]),
}


@pytest.mark.parametrize("job", BURSTS)
def test_burst_alert_ignores_the_events_of_a_gap(store, job):
    total_at, expected = BURSTS[job]
    write_counter(store, "shop_refusals_total", total_at, job=job)

    fired = firing_minutes(store, "ShopRefusalsHigh", job)

    assert [minute for minute in fired if minute > 10] == expected


def test_alert_above_zero_catches_a_single_event_in_a_gap(store):
    write_counter(store, "shop_losses_total", lambda minute: 1 + (minute >= 30), job="loss")

    assert firing_minutes(store, "ShopLossesHigh", "loss") == [40, 41, 42, 43, 44]


def test_rate_charts_stay_at_or_below_the_steady_rate(store):
    write_counter(store, "shop_pay_duration_seconds_count", lambda m: 60 * m, job="rate")
    write_counter(store, "shop_upload_bytes_total", lambda m: 60 * m, job="rate")

    operations = overview_chart(store, "Rate", "pay", "rate")
    uploads = chart(store, panel_query(load_text(SHOP), "shop.upload", 240), "rate")

    for rates in (operations, uploads):
        assert [rates[15], rates[45], max(rates.values())] == pytest.approx([1, 1, 1])


def test_rate_chart_stops_counting_a_process_that_has_exited(store):
    labels = {"__name__": "shop_pay_duration_seconds_count", "job": "restart"}
    first = {minute - 0.5: 60 * minute for minute in range(1, 21)}
    first[19.6] = first[19.5] + 30  # the last export, at shutdown
    second = {minute - 0.5: 60 * (minute - 20) - 30 for minute in range(21, 60)}
    store.write(
        [(labels | {"instance": "first"}, first), (labels | {"instance": "second"}, second)]
    )

    rates = overview_chart(store, "Rate", "pay", "restart")

    assert rates[30] == pytest.approx(1)
    assert max(rates.values()) < 1.2


def test_error_ratio_is_the_same_after_a_gap(store):
    name = "shop_pay_duration_seconds_count"
    write_counter(store, name, lambda m: 36 * m, job="ratio")
    write_counter(store, name, lambda m: 24 * m, job="ratio", error_type="OSError")

    ratios = overview_chart(store, "Error ratio", "pay", "ratio")

    assert 42 in ratios
    assert ratios == pytest.approx(dict.fromkeys(ratios, 0.4))


def test_failure_counter_that_appears_after_a_gap_stays_within_100_percent(store):
    def failures(minute):
        return 24 * (minute - GAP.start) if minute >= GAP.stop else None

    write_counter(store, "shop_refund_duration_seconds_count", lambda m: 60 * m, job="new")
    write_counter(store, "shop_refund_failures_total", failures, job="new", error_type="OSError")

    ratios = overview_chart(store, "Error ratio", "refund", "new")

    assert [ratios[15], max(ratios.values()), ratios[50]] == pytest.approx([0, 1, 0.4])
