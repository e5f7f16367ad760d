# SPDX-License-Identifier: Apache-2.0
"""A span, its metrics and its log event report the same outcome."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus

import pytest

import heliograph
from heliograph import Error, Ok, otel
from heliograph.catalog import Catalog, load_text
from tests.support.sdk_application import SdkApplication

CATALOG = """
catalog: courier
version: 1.0.0
brief: Parcels
fields:
  status: {type: int, brief: Status, attribute: http.response.status_code}
  result: {type: result, brief: Result}
spans:
  courier.get: {brief: A request, kind: %s, metadata: ["result?", "status?"]}
  courier.poll: {brief: A poll, kind: client, stop: {metadata: ["status?"]}}
metrics:
  courier.requests:
    brief: Requests
    instrument: counter
    event: [courier.get.stop, courier.get.exception]
    tags: [error.type]
  courier.active:
    {brief: Active, instrument: sum, event: courier.get, measurement: under_way, tags: [error.type]}
  courier.polls: {brief: Polls, instrument: counter, event: courier.poll.stop, tags: [error.type]}
"""


def points(application, name):
    (resource,) = application.reader.get_metrics_data().resource_metrics
    (metric,) = [m for scope in resource.scope_metrics for m in scope.metrics if m.name == name]
    return [(each.attributes.get("error.type"), each.value) for each in metric.data.data_points]


@pytest.mark.parametrize(
    ("kind", "metadata", "raised", "expected"),
    [
        ("client", {"status": 399, "result": Ok(1)}, None, None),
        ("client", {"status": 400}, None, "400"),
        ("server", {"status": 499}, None, None),
        ("server", {"status": HTTPStatus.SERVICE_UNAVAILABLE}, None, "503"),
        ("server", {"status": "503"}, None, None),
        ("client", {"status": 503, "result": Error("busy")}, None, "busy"),
        ("client", {"status": 503, "result": Error("busy")}, OSError, "OSError"),
    ],
)
def test_span_metric_and_log_event_have_one_error_type(kind, metadata, raised, expected):
    application = SdkApplication()
    with otel.instrument(Catalog([load_text(CATALOG % kind)]), **application.providers()):
        with suppress(OSError), heliograph.span("courier.get") as request:
            request.metadata.update(metadata)
            if raised:
                raise raised

        assert points(application, "courier.requests") == [(expected, 1)]
        assert points(application, "courier.active") == [(None, 0)]

    (span,) = application.spans.get_finished_spans()
    assert span.attributes.get("error.type") == expected
    assert span.status.is_ok is (expected is None)
    logs = [each.log_record.attributes for each in application.logs.get_finished_logs()]
    assert [each["error.type"] for each in logs] == ([expected] if raised else [])


def test_status_is_enough_for_an_error_type_tag():
    application = SdkApplication()
    with otel.instrument(Catalog([load_text(CATALOG % "client")]), **application.providers()):
        with heliograph.span("courier.poll") as poll:
            poll.metadata["status"] = 404

        assert points(application, "courier.polls") == [("404", 1)]


def test_in_flight_metric_works_with_a_cached_catalog():
    application, loaded = SdkApplication(), load_text(CATALOG % "client")
    metric = loaded.metrics["courier.active"]
    copied = replace(metric, measurement=replace(metric.measurement))  # as the cache restores it
    cached = replace(loaded, metrics={metric.name: copied})
    with otel.instrument(Catalog([cached]), **application.providers()):
        with heliograph.span("courier.get"):
            assert points(application, "courier.active") == [(None, 1)]
        assert points(application, "courier.active") == [(None, 0)]
