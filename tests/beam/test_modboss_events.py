# SPDX-License-Identifier: Apache-2.0
"""The recorded events of Elixir's ModBoss are handled and exported like those of Python's."""

from __future__ import annotations

from collections import Counter

import pytest

from heliograph import Error
from heliograph.catalog import Catalog, load_text
from heliograph.catalog._mapping.outcome import error_type
from heliograph.testing import capture
from tests.beam.recordings import exporting, replay

pytestmark = pytest.mark.anyio

# The same reason in both languages, and its error type.
REASONS = [
    ("timeout", "timeout", "timeout"),
    ('<<"timeout">>', "timeout", "timeout"),
    ('<<"_Bad-CRC.16">>', "_Bad-CRC.16", "_Bad-CRC.16"),
    (f'<<"{"x" * 64}">>', "x" * 64, "x" * 64),
    ("{exception, 2}", ("exception", 2), "exception"),
    ('{{<<"busy">>, 1}, 2}', (("busy", 1), 2), "busy"),
    (f'<<"{"x" * 65}">>', "x" * 65, "_OTHER"),
    ('<<"no response">>', "no response", "_OTHER"),
    ('<<"timeout", 10>>', "timeout\n", "_OTHER"),
    ('<<"10.0.0.7">>', "10.0.0.7", "_OTHER"),
    ("<<233/utf8>>", "é", "_OTHER"),
    ("<<>>", "", "_OTHER"),
    ("{}", (), "_OTHER"),
    ("2", 2, "_OTHER"),
]


@pytest.mark.medium
async def test_handlers_receive_conforming_events_with_an_empty_context(shop) -> None:
    async with shop.connect() as node:
        with capture("modboss.**", telemetry=node.telemetry) as events:
            async with node.events("modboss") as observation:
                replay(shop, "modboss")

    assert len(events) == 80
    assert len({event.event for event in events}) == 12
    for event in events:
        assert observation.catalog.check(event.event, event.measurements, event.metadata) == []
        assert event.metadata["context"] == {}
        assert "SECRET" not in repr(event.metadata)


@pytest.mark.medium
@pytest.mark.parametrize("sensitive", [False, True])
async def test_spans_and_metrics_have_the_same_error_types(shop, sensitive: bool) -> None:
    async with exporting(shop, "modboss", sensitive=sensitive) as collector:
        replay(shop, "modboss")

    reads = [span for span in collector.spans if span.name == "modboss.read"]
    points = collector.metric("modboss.read.duration").points
    expected = {None: 5, "closed": 1, "timeout": 2, "exception": 1, "RuntimeError": 2, "_OTHER": 2}
    assert len(collector.spans) == 40
    assert Counter(span.attributes.get("error.type") for span in reads) == expected
    assert {point.attributes.get("error.type"): point.count for point in points} == expected
    assert ("SECRET" in repr(collector.batches)) == sensitive


@pytest.mark.medium
async def test_error_type_is_the_same_in_both_languages(shop) -> None:
    async with shop.connect() as node:
        with capture("modboss.**", telemetry=node.telemetry) as events:
            async with node.events("modboss"):
                for term, _, _ in REASONS:
                    metadata = f"#{{result => {{error, {term}}}}}"
                    shop.evaluate(f"telemetry:execute([modboss, read, stop], #{{}}, {metadata})")

    for event, (_, reason, expected) in zip(events, REASONS, strict=True):
        assert error_type(Error(reason)) == expected
        assert event.metadata["result"] == Error("" if expected == "_OTHER" else expected)


@pytest.mark.parametrize(
    "declarations",
    [
        "fields: {result: {type: result, brief: The outcome, sensitivity: sensitive}}",
        "fields: {result: {type: result, brief: The outcome}}, exceptions: class",
    ],
)
async def test_word_in_a_redacted_result_stays_on_the_node(shop, declarations: str) -> None:
    document = load_text(
        f"{{catalog: door, version: 1.0.0, brief: A door, {declarations},"
        " events: {door.tried: {brief: A code was entered, metadata: [result]}}}"
    )
    async with shop.connect() as node:
        with capture("door.**", telemetry=node.telemetry) as events:
            async with node.events(Catalog([document])):
                shop.evaluate("""
                    [telemetry:execute([door, tried], #{}, #{result => {error, Reason}})
                     || Reason <- [<<"SECRET">>, locked]]
                """)

    assert [event.metadata["result"] for event in events] == [Error(""), Error("locked")]
