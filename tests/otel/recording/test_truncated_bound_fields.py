# SPDX-License-Identifier: Apache-2.0
"""`heliograph.truncated` lists bound fields alongside an event's or span's own attributes."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from heliograph import bind
from heliograph.catalog import Catalog
from heliograph.catalog._mapping.exported import TRUNCATED
from heliograph.otel._recording.bound_fields import BoundFields
from tests.support.exporting import exporting

DESK = """
catalog: desk
version: 1.0.0
brief: A help desk
fields:
  answer: {type: string, brief: Answer}
  topic: {type: string, brief: Topic, context: local}
events:
  desk.answered: {brief: Answered, metadata: [answer]}
spans:
  desk.think: {brief: Thinking, metadata: [answer]}
"""
LONG = "x" * 5000


@pytest.mark.medium
def test_spans_and_events_list_truncated_bound_fields(collector):
    with (
        exporting(collector, DESK) as app,
        bind(topic=LONG, question=LONG, user="ann"),
        app.telemetry.span("desk.think", {"answer": LONG}),
    ):
        app.telemetry.execute("desk.answered", {}, {"answer": LONG})

    for item in collector.span("desk.think"), collector.log("desk.answered"):
        assert sorted(item.attributes[TRUNCATED]) == ["desk.answer", "desk.topic", "question"]


def test_overridden_bound_field_is_not_listed(collector):
    with (
        exporting(collector, DESK) as app,
        bind(**{"desk.answer": LONG}),
        app.telemetry.span("desk.think", {"answer": "yes"}),
    ):
        app.telemetry.execute("desk.answered", {}, {"answer": "yes"})

    for item in collector.span("desk.think"), collector.log("desk.answered"):
        assert item.attributes == {"desk.answer": "yes"}


def test_library_span_lists_truncated_bound_fields():
    span = SimpleNamespace(_attributes={"user": "ann"})

    with bind(question=LONG, user=LONG):
        BoundFields(Catalog([])).complete(span)

    assert span._attributes[TRUNCATED] == ("question",)
