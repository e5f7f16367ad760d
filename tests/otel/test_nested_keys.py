# SPDX-License-Identifier: Apache-2.0
"""A sensitive key is masked inside another field's mappings and lists."""

from __future__ import annotations

import json
from collections import deque

import pytest

import heliograph
from heliograph import Error, otel
from heliograph.catalog import Catalog, load_text
from heliograph.handlers import JsonLines, add_context
from tests.support.exporting import exporting, run_script

SHOP = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  email: {type: string, brief: Address, sensitivity: sensitive}
  details: {type: map, brief: Details}
  result: {type: result, brief: Outcome}
spans:
  shop.signup: {brief: A signup, metadata: [details, "email?"], stop: {metadata: ["result?"]}}
"""


def details(email="ann@shop.example"):
    return {"users": [{"email": email, "plan": "gold"}]}


@pytest.mark.security
def test_declared_and_bound_fields_and_results_are_masked_in_a_copy(collector):
    original = details()
    with (
        exporting(collector, SHOP) as app,
        heliograph.bind(cart=original),
        app.telemetry.span("shop.signup", {"details": original}) as signup,
    ):
        signup.metadata["result"] = Error(original["users"][0])
        logged = add_context(None, "info", {})

    span = collector.span("shop.signup")
    assert json.loads(span.attributes["shop.details"]) == details("***")
    assert json.loads(span.attributes["cart"]) == logged["cart"] == details("***")
    assert json.loads(span.status_message) == {"email": "***", "plan": "gold"}
    assert original == details()


def test_bound_deque_is_masked_like_a_list(collector):
    with exporting(collector, SHOP), heliograph.bind(recent=deque([details()])):
        assert add_context(None, "info", {})["recent"] == [details("***")]


def test_field_is_masked_for_the_providers_of_the_application(application, telemetry):
    catalog = Catalog([load_text(SHOP)])
    with (
        otel.instrument(catalog, telemetry=telemetry, **application.providers()),
        telemetry.span("shop.signup", {"details": details()}),
    ):
        pass

    (span,) = application.spans.get_finished_spans()
    assert json.loads(span.attributes["shop.details"]) == details("***")


def test_field_is_masked_in_a_built_in_handler(telemetry, tmp_path):
    path = tmp_path / "events.jsonl"
    with JsonLines(path, catalog=load_text(SHOP)) as handler:
        telemetry.attach("file", "shop.signup.start", handler)
        with telemetry.span("shop.signup", {"details": details()}):
            pass

    assert json.loads(path.read_text("utf-8"))["metadata"]["details"] == details("***")


@pytest.mark.thorough
def test_extra_fields_and_logged_dictionaries_are_masked(collector):
    script = f"""
import logging
import heliograph
from heliograph import otel

heliograph.declare_policy({{"sensitive_context": ["email"]}})
otel.configure(auto_instrument=True, disabled_hooks=["instrumentations"], exit_timeout=60)
logging.warning("signed up", extra={details()})
logging.warning({details()})
"""
    run_script(script, export_to=collector)

    assert [log.body for log in collector.logs] == ["signed up", str(details("***"))]
    for log in collector.logs:
        assert json.loads(log.attributes["users"]) == details("***")["users"]
