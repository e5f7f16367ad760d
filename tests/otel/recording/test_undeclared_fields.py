# SPDX-License-Identifier: Apache-2.0
"""Undeclared fields lose no more than their secrets, and each loss is reported."""

from __future__ import annotations

from collections import Counter

import pytest

from heliograph import Telemetry
from heliograph.catalog._mapping.exported import TRUNCATED
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.metrics._series.values_without_events import scalars
from heliograph.otel._recording.attributes import (
    AttributeLimits,
    convert_undeclared,
    merge_attributes,
)
from heliograph.otel._recording.extra_fields import ExtraFields
from heliograph.otel._recording.omitted_values import OmittedValues
from tests.support.exporting import exporting

KEY = "sk-" + "a1" * 20


def convert(fields, unfit=None, **limits):
    counts = Counter()
    attributes = {}
    ExtraFields(AttributeLimits(**limits), counts, unfit).add(attributes, fields)
    assert not counts
    return attributes


@pytest.mark.parametrize(
    "value",
    [
        True,
        0.5,
        2**63 - 1,
        2**63,
        -(2**63),
        -(2**63) - 1,
        "",
        "card",
        "x" * 9,
        "é",
        "\ud800",
        "a b",
    ],
)
def test_extra_field_equals_the_general_conversion(value):
    expected, _ = convert_undeclared(value, AttributeLimits(text=8), current_redactor())
    converted = convert({"note": value}, text=8)["note"]
    assert (converted, type(converted)) == (expected, type(expected))


def secret_warnings(caplog):
    return [message for message in caplog.messages if "suggest a secret" in message]


@pytest.mark.medium
def test_undeclared_event_keeps_statistics_and_reports_its_losses(
    collector, caplog, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    telemetry = Telemetry()
    metadata = {"has_token": True, "note": KEY, "dsn": f"password={'x' * 5000} user=ann"}
    with exporting(collector, telemetry=telemetry, signals=["logs"]):
        telemetry.execute("desk.answered", {"token_rate": 0.5, "otp": 123456}, metadata)
        # The value decides each time, not the first one that the key had.
        telemetry.execute("desk.retried", {"otp": 654321}, {"has_token": "hunter2"})

    assert collector.log("desk.answered").attributes == {
        "desk.token_rate": 0.5,
        "desk.has_token": True,
        "desk.note": "***",
        "desk.dsn": "password=***",
        TRUNCATED: ["desk.dsn"],
    }
    assert collector.log("desk.retried").attributes == {}
    warnings = " ".join(secret_warnings(caplog))
    assert warnings.count("otp") == warnings.count("has_token") == 1
    assert "token_rate" not in warnings


def test_secret_names_are_logged_once_and_only_when_reporting(caplog):
    unfit = OmittedValues()
    fields = {"session_id": "hunter2", "token_rate": 0.5, "token_budget": 4000}

    assert convert(fields, unfit) == {"token_rate": 0.5, "token_budget": 4000}
    assert caplog.messages == []

    for _ in range(2):
        unfit.report()
        convert(fields, unfit)
    (message,) = caplog.messages
    assert "session_id" in message
    assert "HELIOGRAPH_ALLOW_NAMES" in message
    assert "hunter2" not in message


def test_logged_names_are_bounded_and_redacted(caplog):
    unfit = OmittedValues()
    convert({"password=hunter2\nforged": "x", "token_" + "n" * 9000: "x"}, unfit)
    convert({f"token_{number}": "x" for number in range(5000)}, unfit)
    unfit.report()
    convert({"cookie": "x"}, unfit)
    unfit.report()

    (message,) = caplog.messages
    assert len(message) < 2000
    assert message.isprintable()
    assert "hunter2" not in message
    assert "not logged" in message


def test_truncated_extra_fields_are_marked():
    fields = {"fits": "a" * 4096, "text": "a" * 4097, "nested": {"a": "a" * 5000}}

    attributes = convert(fields | {"items": list(range(129)), "few": [1]})

    assert attributes[TRUNCATED] == ("text", "nested", "items")
    assert len(attributes["text"]) == 4096


def test_extra_field_is_redacted_before_it_is_truncated():
    fields = {"key": KEY, "url": "redis://ann:hunter2@cache.example"}

    assert convert(fields, text=16) == {
        "key": "***",
        "url": "redis://***@cach",
        TRUNCATED: ("url",),
    }


def test_field_named_like_the_marker_does_not_break_it():
    assert convert({TRUNCATED: 7, "text": "abc"}, text=2)[TRUNCATED] == ("text",)


def test_merged_marker_only_lists_the_values_that_remain():
    defaults = {"a": "cut", "b": "cut", TRUNCATED: ("a", "b")}

    assert merge_attributes(defaults, {"a": 1, "c": "cut", TRUNCATED: ("c",)}) == {
        "a": 1,
        "b": "cut",
        "c": "cut",
        TRUNCATED: ("c", "b"),
    }
    assert merge_attributes(defaults, {"a": 1, "b": 2}) == {"a": 1, "b": 2}


def test_frozen_dictionary_becomes_json_in_a_metric():
    assert scalars({"model": frozendict(size=7)}) == {"model": '{"size": 7}'}
