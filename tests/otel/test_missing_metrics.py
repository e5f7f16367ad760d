# SPDX-License-Identifier: Apache-2.0
"""A metric that a setup silently lacks is reported once, and correct setups stay quiet."""

import logging

import pytest

import heliograph
from heliograph import Telemetry, metrics, otel
from heliograph.catalog import Catalog, load_text
from tests.support.exporting import run_script

SHOP = Catalog([load_text("{catalog: shop, version: 1.0.0, brief: A shop}")])


def warnings_about(term, caplog):
    records = [record for record in caplog.records if term in record.getMessage()]
    assert all(record.levelno == logging.WARNING for record in records)
    return [record.getMessage() for record in records]


class TestUnrecordedDefinition:
    @pytest.mark.parametrize("undeclared", [None, "drop"])
    def test_definition_whose_event_occurs_is_reported_once(self, telemetry, caplog, undeclared):
        orders = metrics.counter("depot.orders", event="depot.ordered")
        metrics.counter("depot.refunds", event="depot.refunded")
        options = {"metrics": [orders], "telemetry": telemetry, "undeclared": undeclared}
        with otel.configure("none", **options) as bridge:
            for _ in range(2):
                telemetry.execute("depot.ordered")
                telemetry.execute("depot.refunded")
                bridge.flush()

        (message,) = warnings_about("metrics=", caplog)
        assert "depot.refunds" in message
        assert "depot.orders" not in message

    def test_definitions_of_other_processes_and_reporters_are_quiet(self, telemetry, caplog):
        metrics.counter("depot.jobs", event="depot.worked")
        local = metrics.gauge("depot.queue.length")
        custom = metrics.counter("depot.visits", event="depot.visited")
        telemetry.attach("statsd", custom.events[0], lambda *_: None)
        with (
            otel.configure("none", telemetry=telemetry),
            metrics.Aggregate([local], telemetry=telemetry),
        ):
            metrics.gauge("depot.queue.length")  # as when a factory runs again
            telemetry.execute("depot.queue", {"length": 1})
            telemetry.execute("depot.visited")

        assert not warnings_about("metrics=", caplog)

    def test_names_beyond_the_limit_are_not_tracked(self, telemetry, caplog, monkeypatch):
        monkeypatch.setattr("heliograph.metrics._unrecorded._MAX_NAMES", 0)
        metrics.counter("depot.refunds", event="depot.refunded")
        with otel.configure("none", telemetry=telemetry):
            telemetry.execute("depot.refunded")

        assert not warnings_about("metrics=", caplog)


class TestBoundTag:
    @pytest.mark.parametrize("path", ["execute", "span", "function"])
    def test_tag_that_is_only_bound_is_reported_once(self, telemetry, caplog, path):
        options = {"keep": bool} if path == "function" else {}
        span = telemetry.spanning("depot.order")
        orders = metrics.counter("depot.orders", event=span, tags=["tenant"], **options)

        def order():
            if path == "span":
                with span(item="tea"):
                    return
            telemetry.execute("depot.order.stop", {}, {"item": "tea"})

        with metrics.Aggregate([orders], telemetry=telemetry) as aggregate:
            order()
            for _ in range(2):
                with heliograph.bind(tenant="acme"):
                    order()
                (point,) = aggregate.collect()[0].points

        assert (point.attributes, point.value) == ({}, 3)
        (message,) = warnings_about("'tenant'", caplog)
        assert "depot.orders" in message
        assert "acme" not in message

    @pytest.mark.parametrize("options", [{}, {"keep": bool}], ids=["keys", "function"])
    def test_present_and_optional_tags_are_quiet(self, telemetry, caplog, options):
        orders = metrics.counter("depot.ordered.count", tags=["tenant", "coupon"], **options)
        with metrics.Aggregate([orders], telemetry=telemetry) as aggregate:
            with heliograph.bind(tenant="acme"):
                telemetry.execute("depot.ordered", {}, {"tenant": "acme"})
            aggregate.collect()

        assert not caplog.messages


class TestUptime:
    def test_catalogs_without_the_built_in_one_are_reported_once(self, caplog):
        with otel.configure("none", catalogs=SHOP) as bridge:
            bridge.flush()

        (message,) = warnings_about("uptime", caplog)
        assert "catalogs=" in message

    @pytest.mark.parametrize(
        "options",
        [
            {"catalogs": ["heliograph"]},
            {"catalogs": None},
            {"undeclared": "drop"},
            {"signals": ["traces"]},
            {"telemetry": Telemetry()},
        ],
        ids=["listed", "discovered", "intended", "no metrics", "other dispatcher"],
    )
    def test_other_setups_are_quiet(self, caplog, options):
        otel.configure("none", **{"catalogs": SHOP, **options}).shutdown()

        assert not warnings_about("uptime", caplog)

    def test_bridge_is_quiet_if_another_one_has_the_uptime(self, collector, caplog):
        with (
            otel.configure(collector.endpoint(), service_name="shop", catalogs=SHOP),
            otel.configure(collector.endpoint(), service_name="own", catalogs=["heliograph"]),
        ):
            pass

        assert not warnings_about("uptime", caplog)


CLIENT_PROGRAM = """
import logging
import prometheus_client
from heliograph import otel, web

def count_warnings(**options):
    warnings.clear()
    with otel.configure("none", **options):
        web.scrape()
        web.scrape()
    return sum("prometheus_client" in message for message in warnings)

warnings = []
logging.getLogger("heliograph.web").addFilter(lambda record: warnings.append(record.getMessage()))
assert count_warnings() == 0
prometheus_client.Counter("legacy_orders", "Orders")
assert count_warnings(disabled_hooks=["prometheus_client"]) == 0
assert count_warnings(auto_instrument=True, disabled_hooks=[]) == 0
{setup}
print(count_warnings(disabled_hooks=[]))
"""


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("setup", "expected"),
    [("", "1"), ("prometheus_client.start_http_server(0, '127.0.0.1')", "0")],
    ids=["omitted", "own endpoint"],
)
def test_omitted_prometheus_client_metrics_are_reported_once(setup, expected):
    pytest.importorskip("prometheus_client")
    program = CLIENT_PROGRAM.format(setup=setup)

    assert run_script(program, OTEL_PYTHON_DISABLED_INSTRUMENTATIONS="*").stdout.strip() == expected
