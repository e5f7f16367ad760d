# SPDX-License-Identifier: Apache-2.0
"""The URLs, results and undeclared keys of declared events, with a bridge and without one."""

from __future__ import annotations

import json
import tracemalloc
from contextlib import suppress
from enum import Enum
from pathlib import PurePosixPath
from typing import NamedTuple
from urllib.parse import urlparse, urlsplit

import pytest
import sqlalchemy
import urllib3.util

import heliograph
from heliograph import Error, otel
from heliograph.catalog import Catalog, load_text
from heliograph.metrics import Aggregate, counter
from tests.support.exporting import exporting
from tests.support.known_catalogs import forget_catalogs
from tests.support.standalone import import_standalone

DEPOT = """
catalog: depot
version: 1.0.0
brief: A depot
fields:
  broker: {type: string, brief: A URL}
  mirrors: {type: "string[]", brief: Some URLs}
  settings: {type: any, brief: Anything}
  depth: {type: int, unit: "{message}", brief: Queued messages}
  result: {type: result, brief: The outcome}
  cause: {type: exception, brief: What went wrong}
  depot_reason: {type: string, key: reason, brief: Why}
events:
  depot.failed: {brief: A failure, metadata: ["reason?", "kind?", "cause?"]}
  depot.refused: {brief: A refusal, metadata: [depot_reason]}
  depot.measured: {brief: A depth, measurements: [depth], metadata: [broker], log: false}
  depot.closed: {brief: A connection was closed, metadata: [broker]}
spans:
  depot.send:
    brief: A message is sent
    span_name: "send {broker}"
    metadata: ["broker?", "mirrors?", "settings?"]
    stop: {metadata: ["result?"]}
metrics:
  depot.sent: {brief: Messages, instrument: counter, event: depot.send, tags: [broker, error.type]}
"""
GAUGE = """\
  depot.depth:
    {brief: Depth, instrument: gauge, event: depot.measured, measurement: depth, tags: [broker],
     ended_by: depot.closed}
"""
BROKER = "amqp://app:hunter2@mq:5672/orders"
REDACTED_BROKER = "amqp://***@mq:5672/orders"


@pytest.fixture(params=["bridge", "standalone module"])
def send(request, application):
    """The handle of `depot.send`, whose export `application` receives."""
    if request.param == "bridge":
        with otel.instrument(Catalog([load_text(DEPOT)]), **application.providers()):
            yield lambda **metadata: heliograph.span("depot.send", metadata)
    else:
        module = import_standalone(DEPOT)
        module.use_providers(*application.providers().values())
        yield module.SEND
        forget_catalogs()


def last_span(application):
    return application.spans.get_finished_spans()[-1]


def totals(application):
    (resource,) = application.reader.get_metrics_data().resource_metrics
    metrics = {metric.name: metric for scope in resource.scope_metrics for metric in scope.metrics}
    points = metrics["depot.sent"].data.data_points
    return {tuple(point.attributes.values()): point.value for point in points}


UNCHANGED = [
    "abfss://raw@account/x",
    "ssh://git@host",
    "ssh://git@host:22/repo.git@v1",
    "docker://nginx:1.25@sha256:0d17b565c37bcbd895e9d92315a05c1c3c9a29f762b011a10c54a66cd53c9b31",
    "http://h:8080?to=a@b.org",
    "http://[::1]:8080#a@b.org",
    "jdbc:sqlserver://db:1433;user=ann@corp",
    "https://shop/confirm/0123456789012345678901234?page=2&q=a%20b",
    "ann:hunter2@host is not a URL",
]
REDACTED = {
    BROKER: REDACTED_BROKER,
    "postgres://ann:2024#hunter2@db/shop": "postgres://***@db/shop",
    "mssql:///?odbc_connect=UID%3Dsa%3BPWD%3Dhunter2": "mssql:///?odbc_connect=UID%3Dsa%3BPWD%3D***",
    "redis://:hunter2@cache": "redis://***@cache",
    "smtp://ann@corp:p@ss#w?rd@mail:587": "smtp://***@mail:587",
    "mongodb://ann:1234@a:27017,b:27017/shop": "mongodb://***@a:27017,b:27017/shop",
    "postgresql://ann:hunter2@/shop?host=/run": "postgresql://***@/shop?host=/run",
    "amqp://a:hunter2@one;amqp://a:hunter2@two": "amqp://***@one;amqp://***@two",
    "https://s3/a?X-Amz-Signature=hunter2&page=2": "https://s3/a?X-Amz-Signature=***&page=2",
    "jdbc:sqlserver://db:1433;password=hunter2": "jdbc:sqlserver://db:1433;password=***",
    "ünreachable: https://api/?token=hunter2 today": "ünreachable: https://api/?token=*** today",
}


@pytest.mark.security
def test_only_passwords_and_secret_parameters_are_redacted(send, application):
    expected = {url: url for url in UNCHANGED} | REDACTED
    for url, redacted in expected.items():
        with send(broker=url, mirrors=[url, "none"], settings={"urls": [url, f'"{url}"']}):
            pass

        span = last_span(application)
        assert span.name == f"send {redacted}"
        assert span.attributes["depot.broker"] == redacted
        assert span.attributes["depot.mirrors"] == (redacted, "none")
        if url in REDACTED:  # a container's strings get the wider rules for undeclared values
            settings = json.loads(span.attributes["depot.settings"])
            assert settings["urls"] == [redacted, f'"{redacted}"']
    assert totals(application) == {(redacted,): 1 for redacted in expected.values()}


def test_span_names_and_tags_keep_what_is_not_in_a_url(send, application):
    broker = "https://shop/ has token=oat after it"
    with send(broker=broker):
        pass

    assert last_span(application).name == f"send {broker}"
    assert totals(application) == {(broker,): 1}


class Url:
    def __repr__(self):
        return f"Url('{BROKER}?token=hunter2')"


class Broker(Enum):
    MAIN = BROKER


@pytest.mark.parametrize(
    "url",
    [
        urlsplit(BROKER),
        urlparse(BROKER),
        urllib3.util.parse_url(BROKER),
        sqlalchemy.make_url(BROKER),
        Broker.MAIN,
        Url(),
    ],
    ids=["urlsplit", "urlparse", "urllib3", "SQLAlchemy", "enum", "repr"],
)
def test_url_object_keeps_its_host_but_no_secret(send, application, url):
    with send(broker=url, mirrors=[url], settings=url):
        pass

    assert "hunter2" not in last_span(application).name
    attributes = last_span(application).attributes
    assert REDACTED_BROKER in attributes["depot.mirrors"][0]
    assert REDACTED_BROKER in attributes["depot.settings"]
    assert "hunter2" not in str(attributes)


def test_path_in_a_string_field_is_unchanged(send, application):
    path = PurePosixPath("/data/verified/2024-01-01T00:00:00_batch.parquet")
    with send(broker=path):
        pass

    assert last_span(application).attributes["depot.broker"] == str(path)


@pytest.mark.security
def test_url_in_the_reason_of_a_result_is_redacted(send, application):
    with send() as span:
        span.metadata["result"] = Error(f"can't reach {BROKER}")

    assert last_span(application).status.description == f"can't reach {REDACTED_BROKER}"


def test_named_tuple_that_is_no_url_stays_a_list(send, application):
    class Address(NamedTuple):
        host: str
        port: int

    with send(settings=Address("mq", 5672)):
        pass

    assert last_span(application).attributes["depot.settings"] == '["mq", 5672]'


def test_named_tuple_with_an_unprintable_item_is_exported(collector):
    class Detached:
        def __repr__(self):
            raise RuntimeError("the session is closed")

    class Row(NamedTuple):
        number: int
        order: Detached

    with exporting(collector, DEPOT) as app:
        app.telemetry.execute("depot.closed", {}, {"broker": Row(7, Detached())})

    assert collector.log("depot.closed").attributes["depot.broker"] == '[7, "<Detached>"]'


@pytest.mark.security
@pytest.mark.parametrize("wrap", [str, lambda text: [text]])
def test_password_at_the_length_limit_is_redacted_before_truncation(send, application, wrap):
    for length in range(4070, 4090):
        with send(settings=wrap(f"{'x' * length} {BROKER}")):
            pass

        assert "app:" not in last_span(application).attributes["depot.settings"]


def test_long_string_is_only_scanned_as_far_as_it_is_exported(collector):
    page = f"<a href={BROKER}> " * 50_000
    with exporting(collector, DEPOT) as app:
        tracemalloc.start()
        app.telemetry.execute("depot.closed", {}, {"broker": page})
        _, peak_bytes = tracemalloc.get_traced_memory()
        tracemalloc.stop()

    attributes = collector.log("depot.closed").attributes
    assert attributes["depot.broker"] == page.replace(BROKER, REDACTED_BROKER)[:4096]
    assert attributes["heliograph.truncated"] == ["depot.broker"]
    assert peak_bytes < len(page)


@pytest.mark.parametrize(
    "text",
    [
        f"https://app:{'hunter2' * 1200}@db/x",
        f"https://a/?token={'t' * 8145} postgres://app:hunter2hunter2hunter2@db/x",
    ],
    ids=["long password", "after a long secret"],
)
def test_password_at_the_end_of_the_scanned_text_is_redacted(collector, text):
    with exporting(collector, DEPOT) as app:
        app.telemetry.execute("depot.closed", {}, {"broker": text})

    assert collector.log("depot.closed").attributes["depot.broker"].endswith("://***")


def test_series_that_only_differ_in_their_password_are_merged(send, application):
    for password in "old", "new", "new":
        with send(broker=BROKER.replace("hunter2", password)):
            pass

    assert totals(application) == {(REDACTED_BROKER,): 3}


def test_gauge_with_a_redacted_tag_ends(collector):
    with exporting(collector, DEPOT + GAUGE) as app:
        for broker in BROKER, "amqp://other":
            app.telemetry.execute("depot.measured", {"depth": 7}, {"broker": broker})
        app.telemetry.execute("depot.closed", {}, {"broker": BROKER})

    points = [point for point in collector.metric("depot.depth").points if point.value is not None]
    assert [point.attributes for point in points] == [{"depot.broker": "amqp://other"}]


def test_metric_that_is_defined_in_code_redacts_its_tags(telemetry):
    aggregate = Aggregate([counter("depot.closed.count", tags=["broker"])], telemetry=telemetry)
    aggregate.attach()

    telemetry.execute("depot.closed", {"count": 1}, {"broker": BROKER})

    (metric,) = aggregate.collect()
    assert [dict(point.attributes) for point in metric.points] == [{"broker": REDACTED_BROKER}]


@pytest.mark.parametrize(
    ("reason", "error_type"),
    [
        ("declined", "declined"),
        ("the card has expired", "_OTHER"),
        (Broker.MAIN, "MAIN"),
        (("timeout", 3), "timeout"),
        (OSError("refused"), "OSError"),
        (503, "_OTHER"),
    ],
    ids=str,
)
def test_reason_of_a_declared_result_is_the_error_type(send, application, reason, error_type):
    with send() as span:
        span.metadata["result"] = Error(reason)

    assert not last_span(application).status.is_ok
    assert last_span(application).attributes["error.type"] == error_type
    assert totals(application) == {(error_type,): 1}


def test_error_in_an_exception_field_named_result_fails_the_event(collector):
    catalog = DEPOT.replace("cause: {", "cause: {key: result, ")
    with exporting(collector, catalog) as app:
        app.telemetry.execute("depot.failed", {}, {"result": Error(OSError())})

    assert collector.log("depot.failed").attributes["error.type"] == "OSError"


def test_key_that_all_events_of_a_span_carry_is_reported_once(collector, caplog):
    with exporting(collector, DEPOT) as app:
        for fails in False, True, False:
            with suppress(OSError), app.telemetry.span("depot.send", {"tenant": "north"}):
                if fails:
                    raise OSError
            app.flush()

    assert caplog.text.count("metadata.tenant") == 1


def test_field_of_the_stop_event_may_be_passed_at_the_start(collector, caplog):
    catalog = DEPOT.replace('["result?"]', "[depot_reason]")
    with exporting(collector, catalog) as app, app.telemetry.span("depot.send", {"reason": "due"}):
        pass

    assert collector.span("send").attributes == {"depot.reason": "due"}
    assert caplog.messages == []


def test_measurement_that_first_occurs_later_is_reported(collector, caplog):
    with exporting(collector, DEPOT) as app:
        app.telemetry.execute("depot.failed", {"system_time": 10**18})
        app.flush()
        assert caplog.messages == []
        app.telemetry.execute("depot.failed", {"duration": 5})

    assert "depot.failed measurements.duration" in caplog.text


def test_keys_that_are_data_are_reported_up_to_a_limit(collector, caplog):
    with exporting(collector, DEPOT) as app:
        for number in range(1100):
            app.telemetry.execute("depot.failed", {}, {f"order_{number}": 1})

    assert caplog.text.count("No catalog declares these values") <= 110
    assert "order_1050" not in caplog.text


def test_real_exception_and_the_suggested_declaration_cause_no_warning(collector, caplog):
    with exporting(collector, DEPOT) as app:
        metadata = {"reason": OSError(), "kind": "error", "cause": None}
        app.telemetry.execute("depot.failed", {}, metadata)
        app.telemetry.execute("depot.refused", {}, {"reason": "sold_out"})

    assert collector.log("depot.refused").attributes == {"depot.reason": "sold_out"}
    assert caplog.messages == []


def test_exception_fields_with_other_values_are_reported(collector, caplog):
    with exporting(collector, DEPOT) as app:
        app.telemetry.execute("depot.failed", {}, {})
        app.telemetry.execute("depot.failed", {}, {"reason": "sold_out", "cause": "hunter2"})

    assert "`depot_reason: {type: string, key: reason," in caplog.text
    assert "metadata.cause: expected exception, got str" in caplog.text
    assert "hunter2" not in caplog.text


class Account(NamedTuple):
    town: str
    holder: str


class Position(NamedTuple):
    x: int
    y: int


@pytest.mark.security
@pytest.mark.parametrize("is_standalone", [False, True])
def test_nested_named_tuples_lose_sensitive_fields_and_url_passwords(application, is_standalone):
    holder = "  holder: {type: string, brief: A name, sensitivity: sensitive}\n"
    catalog = DEPOT.replace("fields:\n", f"fields:\n{holder}")
    settings = [Account("Leeds", "Ida"), urlsplit(BROKER), Position(1, 2), ("password", "rye")]
    if is_standalone:
        module = import_standalone(catalog)
        module.use_providers(*application.providers().values())
        with module.SEND(settings=settings):
            pass
        forget_catalogs()
    else:
        with (
            otel.instrument(Catalog([load_text(catalog)]), **application.providers()),
            heliograph.span("depot.send", {"settings": settings}),
        ):
            pass

    exported = json.loads(last_span(application).attributes["depot.settings"])
    assert exported == [
        {"town": "Leeds", "holder": "***"},
        REDACTED_BROKER,
        [1, 2],
        ["password", "***"],
    ]
