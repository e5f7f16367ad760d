# SPDX-License-Identifier: Apache-2.0
"""`collect` tells the values that it has masked from those that their sender has."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from heliograph.apps.collect import Batch, SpanEvent, SpanLink
from heliograph.apps.collect._printed_views import Viewer, json_objects
from heliograph.apps.collect._redacted_batches import MAX_UNMASKED_NAMES, redact_batch
from heliograph.catalog._mapping.log_body import format_body
from heliograph.catalog._redaction.display_redactor import DisplayRedactor
from tests.support.otlp_samples import (
    SOURCE,
    TRACE_ID,
    build_log,
    build_metric,
    build_number_point,
    build_span,
)

MARK = "[arrived unmasked]"
SECRET = {"api_key": "hunter2"}
TEXT = "password=hunter2"


def redact(attributes: dict[str, Any]) -> tuple[Any, set[str]]:
    names: set[str] = set()
    batch = Batch(logs=(build_log(attributes=attributes),))
    return redact_batch(batch, DisplayRedactor(), names).logs[0].attributes, names


@pytest.mark.security
@pytest.mark.parametrize(
    ("key", "value", "shown"),
    [
        ("api_key", "hunter2", f"{MARK} ***"),
        ("otp", 471_100, f"{MARK} ***"),
        ("cookie", ["***", "hunter2"], f"{MARK} ***"),
        ("note", "pwd=*** token=hunter2", f"{MARK} pwd=*** token=***"),
        ("note", "pwd=REDACTED token=hunter2", f"{MARK} pwd=*** token=***"),
        ("note", "{'cookie': ***, 'pwd': 'hunter2'}", f"{MARK} {{'cookie': ***, 'pwd': ***}}"),
        ("note", '"Authorization: ***" pwd=hunter2', f'{MARK} "Authorization: ***" pwd=***'),
        ("cookie", "a: ***, b: hunter2", f"{MARK} ***"),
        ("headers", {"host": "mill", "cookie": "a"}, {"host": "mill", "cookie": f"{MARK} ***"}),
        ("command", ["mill", "--token", "hunter2"], ["mill", "--token", f"{MARK} ***"]),
    ],
)
def test_value_that_arrived_unmasked_is_marked(key: str, value: Any, shown: Any) -> None:
    assert redact({key: value}) == ({key: shown}, {key})


@pytest.mark.parametrize(
    "attributes",
    [
        {"api_key": "***", "cookie": ["***"], "headers": {"cookie": "***"}},
        {"api_key": "", "password": None},
        {"note": "token=*** at postgresql://***@db/mill"},
        {"note": "{'headers': {'x-api-key': ***}}"},
        {"note": "{'Authorization': ***, 'cookie': ***, 'host': 'mill'}"},
        {"cookie": ["[REDACTED]"], "password": "REDACTED"},
        {"url.full": "https://REDACTED:REDACTED@mill.example/?sig=REDACTED"},
        {"note": "\x1b[31mfailed\x1b[0m", "share": float("nan"), "seal": b"\xff"},
    ],
)
def test_masked_or_harmless_value_is_not_marked(attributes: dict[str, Any]) -> None:
    shown, names = redact(attributes)

    assert not names
    assert MARK not in str(shown)


@pytest.mark.security
@pytest.mark.parametrize(
    ("batch", "name", "is_printed"),
    [
        (Batch((build_span("a", attributes=SECRET),)), "api_key", True),
        (Batch((build_span("a", name=TEXT),)), "span name", True),
        (Batch((build_span("a", status="error", status_message=TEXT),)), "status message", True),
        (Batch((build_span("a", events=(SpanEvent(1, TEXT, {}),)),)), "event name", False),
        (Batch((build_span("a", links=(SpanLink(TRACE_ID, "b", SECRET),)),)), "api_key", False),
        (Batch((build_span("a", source=replace(SOURCE, resource=SECRET)),)), "api_key", False),
        (Batch(metrics=(build_metric(build_number_point(1, **SECRET)),)), "api_key", True),
        (Batch(logs=(build_log(attributes=SECRET),)), "api_key", True),
        (Batch(logs=(build_log(body=TEXT),)), "log body", True),
    ],
)
def test_every_view_marks_and_names_the_value(batch: Batch, name: str, is_printed: bool) -> None:
    viewer = Viewer()
    names: set[str] = set()

    text = str([viewer.add(batch, 0), viewer.rest()])
    objects = str(list(json_objects(batch, names)))

    assert viewer.unmasked == names == {name}
    assert MARK in objects
    assert (MARK in text) == is_printed
    assert "hunter2" not in text + objects


@pytest.mark.parametrize(("value", "shown"), [("hunter2", f"{MARK} ***"), ("***", None)])
def test_body_that_repeats_a_scrubbed_attribute_is_marked(value: str, shown: str | None) -> None:
    log = build_log(event_name="login", body=f"login token={value}", attributes={"token": "***"})

    (printed,) = json_objects(Batch(logs=(log,)), set())

    assert printed["body"] == shown


@pytest.mark.parametrize(
    "masked",
    [
        "Authorization: ***",
        "Authorization: Bearer ***",
        "Cookie: ***\r\nHost: mill",
        "connect(password=***)\nfailed",
        "GET /a?token=***\nfailed",
        "[parameters: ***]",
        "Failing row contains ***",
    ],
)
def test_body_that_quotes_masked_text_is_not_marked(masked: str) -> None:
    attributes = {"note": masked, "sacks": 7}
    logs = (
        build_log(event_name="sent", body=format_body("sent", attributes), attributes=attributes),
        build_log(body=f'saw "{masked}" in request 7'),
        build_log(body=f"got {ValueError(masked)!r} in request 7"),
    )
    names: set[str] = set()

    redact_batch(Batch(logs=logs), DisplayRedactor(), names)

    assert not names


def test_names_are_limited_but_all_values_are_marked() -> None:
    shown, names = redact({f"note{number}": TEXT for number in range(MAX_UNMASKED_NAMES + 1)})

    assert len(names) == MAX_UNMASKED_NAMES
    assert all(value.startswith(MARK) for value in shown.values())
