# SPDX-License-Identifier: Apache-2.0
"""The built-in handlers mask undeclared keys, but only on events that have a sensitive field."""

from __future__ import annotations

import io
import json
import logging
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import heliograph
from heliograph import Error, Ok, Telemetry
from heliograph._core import declared_catalogs
from heliograph._core.module_policy import derived_declarations
from heliograph._core.policy import Policy
from heliograph.catalog import load, load_text
from heliograph.catalog._embedding.embedded_catalog import serialize_embedded
from heliograph.catalog._policy import declarations_of
from heliograph.handlers import Console, JsonLines, LogLine
from heliograph.handlers import _undeclared_keys as undeclared_keys
from tests.support.catalog_sources import SOURCES, make_known

pytestmark = pytest.mark.telemetry_lenient(reason="emits undeclared keys")

MILL = """\
catalog: mill
version: 1.0.0
brief: A mill
fields:
  grain: {key: kind_of_grain, type: string, brief: Grain}
  task: {type: string, brief: Task}
  contact: {type: string, brief: Address, sensitivity: sensitive}
  price: {type: int, brief: Price, sensitivity: sensitive}
  sacks: {type: int, brief: Sacks}
events:
  mill.ordered: {brief: Ordered, measurements: [sacks], metadata: [task, "grain?", "contact?"]}
  mill.booked: {deprecated: {renamed_to: mill.ordered}}
  mill.priced: {brief: Priced, measurements: [price]}
  mill.swept: {brief: Swept, metadata: [task]}
spans:
  mill.job:
    brief: A job
    metadata: [task]
    stop: {measurements: [sacks], metadata: ["grain?", "contact?"]}
  mill.run: {deprecated: {renamed_to: mill.job}}
  mill.repair: {brief: A repair, exceptions: class}
"""
EMAIL = "ann@example.com"


@pytest.fixture(autouse=True)
def forget_warnings_and_modules() -> Iterator[None]:
    undeclared_keys._warned_events.clear()
    yield
    declared_catalogs.declared.clear()


def written(event: str, measurements: Any, metadata: Any) -> dict[str, Any]:
    """Return the measurements and metadata that `JsonLines` writes, as one dictionary."""
    with JsonLines("events.jsonl") as handler:
        handler(event, measurements, metadata)
    line = json.loads(Path("events.jsonl").read_text("utf-8").splitlines()[-1])
    return line["measurements"] | line["metadata"]


@pytest.mark.parametrize("source", SOURCES)
def test_undeclared_keys_are_only_masked_on_events_with_a_sensitive_field(source):
    make_known(source, MILL)
    metadata = {"task": "grind", "kind_of_grain": "oat", "contact": EMAIL, "email": EMAIL}

    for event in "mill.ordered", "mill.booked", "mill.job.start", "mill.run.stop":
        assert written(event, {"sacks": 2, "cost": 9}, metadata) == {
            "sacks": 2,
            "cost": "***",
            "task": "grind",
            "kind_of_grain": "oat",
            "email": "***",
        }
    assert written("mill.priced", {"price": 9, "cost": 9}, {}) == {"cost": "***"}
    for event in "mill.swept", "mill.repair.exception", "mill.unknown":
        assert written(event, {"cost": 9}, {"debug": "x"}) == {"cost": 9, "debug": "x"}


@pytest.mark.security
@pytest.mark.medium
def test_every_handler_masks_and_one_warning_names_the_keys(caplog):
    caplog.set_level(logging.INFO)
    console = io.StringIO()
    handlers = [Console(console), LogLine()]
    for handler in handlers:
        handler("mill.ordered", {}, {"task": "grind"})
    make_known("loaded", MILL)

    for handler in handlers * 2:
        handler("mill.ordered", {}, {"email": EMAIL})

    assert console.getvalue().count("email=***") == caplog.text.count("email=***") == 2
    assert EMAIL not in console.getvalue() + caplog.text
    [warning] = [record.message for record in caplog.records if record.levelname == "WARNING"]
    assert "mill.ordered" in warning
    assert "email" in warning


@pytest.mark.medium
@pytest.mark.parametrize("source", ["loaded", "typed module"])
def test_bound_fields_and_a_spans_standard_and_shared_keys_are_shown(source, caplog):
    make_known(source, MILL)
    telemetry = Telemetry()
    with JsonLines("events.jsonl") as handler, heliograph.bind(tenant="acme"):
        telemetry.attach_many("lines", ["mill.job.start", "mill.job.exception"], handler)
        with suppress(ValueError), telemetry.span("mill.job", {"task": "grind"}) as span:
            span.measurements["sacks"] = 2
            span.metadata["kind_of_grain"] = "oat"
            raise ValueError("jammed")

    lines = Path("events.jsonl").read_text("utf-8")
    assert all(text in lines for text in ("acme", "oat", "jammed", "duration", "stacktrace"))
    assert "***" not in lines
    assert not caplog.text


@pytest.mark.medium
@pytest.mark.parametrize("event", ["mill.ordered", "mill.job.stop"])
def test_reason_is_only_a_standard_key_of_a_spans_exception(event):
    make_known("loaded", MILL)

    assert written(event, {}, {"reason": EMAIL}) == {"reason": "***"}


@pytest.mark.medium
def test_undeclared_key_is_masked_even_if_that_name_is_also_bound():
    make_known("loaded", MILL)

    with heliograph.bind(email="nobody"):
        assert written("mill.ordered", {}, {"email": EMAIL}) == {"email": "***"}


@pytest.mark.medium
@pytest.mark.parametrize("source", SOURCES)
def test_sensitive_context_field_is_omitted_if_it_is_passed_as_metadata(source):
    user = "  user: {type: string, brief: User, context: local, sensitivity: sensitive}\n"
    make_known(source, MILL.replace("events:", f"{user}events:"))
    heliograph.declare_policy({"sensitive_context": ["task"]})  # as another catalog may

    metadata = {"task": "grind", "user": EMAIL, "debug": 1}
    assert written("mill.swept", {}, metadata) == {"task": "grind", "debug": 1}


@pytest.mark.medium
def test_masked_result_keeps_its_type():
    make_known("loaded", MILL)
    output = io.StringIO()

    Console(output, color=True)("mill.job.stop", {}, {"outcome": Error(EMAIL)})

    assert "\x1b[31m" in output.getvalue()  # red
    assert written("mill.ordered", {}, {"a": Error(EMAIL), "b": Ok(EMAIL)}) == {
        "a": {"error": "***"},
        "b": {"ok": "***"},
    }


@pytest.mark.medium
def test_metadata_that_is_not_a_mapping_is_masked():
    make_known("loaded", MILL)

    assert written("mill.ordered", {}, [("contact", EMAIL)]) == {"…": "***"}


@pytest.mark.medium
@pytest.mark.parametrize("order", [1, -1])
def test_key_of_any_known_version_is_declared(order):
    other_version = MILL.replace(", sensitivity: sensitive", "").replace("task", "step")
    for source, text in [("loaded", MILL), ("typed module", other_version)][::order]:
        make_known(source, text)

    metadata = {"task": "a", "step": "b", "contact": EMAIL, "email": EMAIL}
    assert written("mill.ordered", {}, metadata) == {"task": "a", "step": "b", "email": "***"}


@pytest.mark.medium
def test_module_without_an_embedded_catalog_only_hides_its_sensitive_keys():
    heliograph.declare_policy(declarations_of(load_text(MILL), compact=True))

    assert written("mill.ordered", {}, {"task": "grind", "contact": EMAIL}) == {"task": "grind"}


@pytest.mark.medium
def test_standalone_module_of_an_early_release_declares_its_keys():
    heliograph.declare(
        {
            "catalog": "mill",
            "version": "1.0.0",
            "schema_url": None,
            "fields": {
                "task": {"type": "string", "attribute": "mill.task"},
                "contact": {"type": "string", "attribute": None, "sensitivity": "sensitive"},
            },
            "events": {},
            "spans": {
                "mill.job": {
                    "kind": "INTERNAL",
                    "span_name": "mill.job",
                    "measurements": [],
                    "metadata": ["task", "contact"],
                    "exceptions": "text",
                }
            },
            "metrics": {},
        }
    )

    metadata = {"task": "grind", "contact": EMAIL, "email": EMAIL}
    assert written("mill.job.stop", {}, metadata) == {"task": "grind", "email": "***"}


def test_event_that_is_renamed_to_itself_does_not_hang_an_import():
    events = {"mill.booked": {"deprecated": {"renamed_to": "mill.booked"}}}

    derived = derived_declarations({"fields": {}, "events": events, "spans": {}})

    assert derived["declared_metadata"] == {"mill.booked": []}


@pytest.mark.parametrize("name", ["mill", "modboss", "partisan", "heliograph"])
def test_module_and_file_declare_the_same_metadata_keys(name):
    document = load_text(MILL) if name == "mill" else load(name).documents[-1]

    of_file = Policy().merge(declarations_of(document)).declared_metadata
    of_module = Policy().merge(derived_declarations(serialize_embedded(document))).declared_metadata

    standard = {"telemetry_span_context"}
    assert {event: keys - standard for event, keys in of_module.items()} == {
        event: keys - standard for event, keys in of_file.items()
    }
