# SPDX-License-Identifier: Apache-2.0
"""A value that can't be read costs its attribute, but not its span or log record."""

from __future__ import annotations

import pytest
from django.utils.functional import SimpleLazyObject

from heliograph import Error, bind
from tests.support.exporting import exporting, run_script

CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  user: {type: string, brief: User}
  till: {type: string, brief: Till}
  result: {type: result, brief: Result, attribute: none}
  status: {type: int, brief: Status, attribute: http.response.status_code}
events:
  shop.refused: {brief: Refused, metadata: [user, till, result, reason, stacktrace]}
spans:
  shop.pay:
    brief: A payment
    span_name: pay {user}
    metadata: [user, till]
    stop: {metadata: [result, status]}
"""


def unreadable():
    def load_user():
        raise ConnectionError("the database is down")

    return SimpleLazyObject(load_user)


@pytest.mark.parametrize("namespace", ["shop", "undeclared"])
@pytest.mark.parametrize("key", ["user", "result", "status", "reason", "stacktrace"])
def test_span_and_event_keep_their_other_attributes(collector, namespace, key):
    metadata = {key: unreadable(), "till": "left"}
    with (
        exporting(collector, CATALOG, undeclared="export") as app,
        bind(account=unreadable(), region="west"),
        app.telemetry.span(f"{namespace}.pay", metadata),
    ):
        app.telemetry.execute(f"{namespace}.refused", {}, metadata)

    (span,) = collector.spans
    expected = {f"{namespace}.till": "left", "region": "west"}
    assert span.attributes == collector.log(f"{namespace}.refused").attributes == expected
    assert span.status == "unset"


@pytest.mark.medium
def test_error_with_an_unreadable_reason_fails_its_span(collector):
    with exporting(collector, CATALOG) as app, app.telemetry.span("shop.pay") as payment:
        payment.metadata["result"] = Error(unreadable())

    assert collector.span("pay").status == "error"
    assert collector.span("pay").attributes == {"error.type": "_OTHER"}


def test_other_baggage_is_still_sent(collector):
    headers = {}
    with exporting(collector, CATALOG) as app, bind(user=unreadable(), till="left", baggage=True):
        app.telemetry.propagator.inject(headers)

    assert headers == {"baggage": "till=left"}


LOGGING = """
import logging, uuid
import heliograph
from django.utils.functional import SimpleLazyObject as Lazy
from heliograph import otel

class Cents(int):
    pass

otel.configure(auto_instrument=True, undeclared="export")
logging.getLogger().addHandler(logging.NullHandler())
user = Lazy(lambda: 1 / 0)
order = Lazy(lambda: uuid.UUID(int=7))
logging.error("extra", extra={"user": user, "order": order, "total": Cents(5)})
logging.error("proxies", extra={"a": Lazy(str), "b": Lazy(int), "c": Lazy(float), "d": Lazy(bool)})
logging.error({"event": "dictionary", "user": user, "order": order})
logging.error("argument %s %s", user, 1)
logging.error(user)
heliograph.execute("shop.refused", {}, {"user": user, "order": order})
"""


@pytest.mark.thorough
def test_log_records_keep_the_lazy_values_that_can_be_read(collector, tmp_path):
    run_script(LOGGING, export_to=collector, cwd=tmp_path)

    records = {record.body: record.attributes for record in collector.logs}
    order = "00000000-0000-0000-0000-000000000007"
    assert records.keys() >= {"proxies", "argument %s %s", "<SimpleLazyObject>"}
    assert records["extra"]["order"] == records["dictionary"]["order"] == order
    assert records["extra"]["total"] == 5
    assert "user" not in records["extra"] | records["dictionary"]
    assert collector.log("shop.refused").attributes == {"shop.order": order}
