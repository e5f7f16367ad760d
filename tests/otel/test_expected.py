# SPDX-License-Identifier: Apache-2.0
"""Expected exceptions, which the code or the catalog declares, are not failures."""

from __future__ import annotations

import json

import pytest

from heliograph import Telemetry
from heliograph._tools.generators import markdown
from heliograph.catalog import Catalog, load_text
from heliograph.testing import capture
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting


class NotFoundError(LookupError):
    """The order doesn't exist."""


SHOP = f"""\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  order: {{type: string, brief: The order, cardinality: high, examples: [A-17]}}
  lines: {{type: int, unit: "{{line}}", brief: Its lines}}
spans:
  shop.find:
    brief: An order is looked for
    metadata: [order]
    stop: {{measurements: [lines]}}
    expected: [{__name__}.NotFoundError, StopIteration]
metrics:
  shop.failures: {{brief: Failures, instrument: counter, event: shop.find.exception}}
  shop.finds:
    {{brief: Attempts, instrument: counter, tags: [error.type],
     event: [shop.find.stop, shop.find.exception]}}
"""


def find(telemetry: Telemetry, failure: BaseException) -> None:
    with pytest.raises(type(failure)), telemetry.span("shop.find", {"order": "A-17"}):
        raise failure


@pytest.mark.medium
def test_expected_exception_is_not_exported_as_a_failure(
    telemetry: Telemetry, collector: FakeCollector
) -> None:
    class GoneError(NotFoundError):
        pass

    with exporting(collector, SHOP, telemetry=telemetry):
        for failure in (NotFoundError(), GoneError(), StopIteration()):
            find(telemetry, failure)
        find(telemetry, LookupError("no shelf"))

    assert [span.status for span in collector.spans] == ["unset", "unset", "unset", "error"]
    assert [span.attributes.get("error.type") for span in collector.spans][:3] == [None] * 3
    assert [log.attributes["exception.type"] for log in collector.logs] == ["LookupError"]
    (failures,) = collector.metric("shop.failures").points
    assert failures.value == 1  # type: ignore[union-attr]  # a counter has numbers
    finds = {str(each.attributes): each.value for each in collector.metric("shop.finds").points}  # type: ignore[union-attr]
    assert finds == {"{}": 3, "{'error.type': 'LookupError'}": 1}


def test_validation_allows_missing_stop_fields_after_an_expected_exception(
    telemetry: Telemetry,
) -> None:
    with Catalog([load_text(SHOP)]).enforce(telemetry=telemetry):
        find(telemetry, NotFoundError())


@pytest.mark.parametrize(
    ("name", "failure"),
    [
        ("json.JSONDecodeError", json.JSONDecodeError("x", "y", 0)),  # of json.decoder
        ("asyncio.TimeoutError", TimeoutError()),
        ("builtins.KeyError", KeyError()),
        ("socket.timeout", TimeoutError()),
    ],
)
def test_expected_exception_is_matched_by_its_public_name(
    name: str, failure: Exception, telemetry: Telemetry
) -> None:
    with capture("shop.**", telemetry=telemetry) as events:
        Catalog([load_text(SHOP.replace("StopIteration", name))]).govern(telemetry)
        find(telemetry, failure)
        find(telemetry, LookupError("no shelf"))

    assert [event.event.rpartition(".")[2] for event in events] == [
        *("start", "stop"),
        *("start", "exception"),
    ]


def test_reference_page_lists_expected_exceptions() -> None:
    page = markdown.render(load_text(SHOP))

    assert f"Expected exceptions: `{__name__}.NotFoundError`, `StopIteration`." in page


def test_expected_exceptions_can_be_declared_in_code(telemetry: Telemetry) -> None:
    def attempt(failure: BaseException) -> None:
        with telemetry.span("shop.find").expect(NotFoundError, TimeoutError):
            raise failure

    @telemetry.traced("shop.look", expected=(NotFoundError,))
    def look(failure: BaseException) -> None:
        raise failure

    expected = (NotFoundError(), ExceptionGroup("both", [NotFoundError(), TimeoutError()]))
    failed = (ValueError(), ExceptionGroup("one", [NotFoundError(), ValueError()]))
    with capture(telemetry=telemetry) as events:
        for failure in (*expected, *failed):
            with pytest.raises(type(failure)):
                attempt(failure)
        for failure in (NotFoundError(), TimeoutError()):
            with pytest.raises(type(failure)):
                look(failure)

    assert [span.outcome for span in events.spans()] == [
        *("stop", "stop", "exception", "exception"),
        *("stop", "exception"),
    ]
