# SPDX-License-Identifier: Apache-2.0
"""Records of `logging` that the application's handlers take are exported, with their fields."""

from __future__ import annotations

import json
import logging
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest
import structlog
from opentelemetry.sdk.resources import Resource

from heliograph.catalog import Catalog
from heliograph.otel.libraries.logging_records import LoggingRecords
from heliograph.otel.logs import OwnLogging
from heliograph.otel.recording.attributes import AttributeLimits
from heliograph.otel.recording.bound_fields import BoundFields


@pytest.fixture
def taken() -> Iterator[list[Any]]:
    """What would be exported."""
    found: list[Any] = []
    own = OwnLogging(Resource({}), lambda record: found.append(record.log_record))
    bound = BoundFields(Catalog([]))
    records = LoggingRecords(own, AttributeLimits(), 1000, (), Counter(), bound)
    records.attach()
    yield found
    records.detach()


def alone(parent: logging.Logger | None = None) -> logging.Logger:
    """A logger that pytest does not know: it adds a handler to all others."""
    log = logging.Logger("quay", logging.DEBUG)  # noqa: LOG001
    log.parent = parent
    return log


@pytest.fixture
def log() -> logging.Logger:
    return alone()


class Kept(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        pass


class ByItself(Kept):
    def handle(self, record: logging.LogRecord) -> bool:
        return False


def test_records_rejected_by_all_handlers_are_not_exported(
    taken: list[Any], log: logging.Logger
) -> None:
    log.addHandler(Kept(logging.WARNING))
    log.addHandler(logging.NullHandler())
    log.debug("Content: %s", {"code": "login('ada', 'opensesame')"})
    log.warning("the kernel has no children")
    assert [each.body for each in taken] == ["the kernel has no children"]


def test_a_filter_of_a_handler_keeps_a_record_back(taken: list[Any], log: logging.Logger) -> None:
    asked: list[str] = []
    handler = Kept()
    handler.addFilter(lambda record: asked.append(record.msg) or "secret" not in record.msg)
    log.addHandler(handler)
    log.info("a secret")
    log.info("moored")
    assert [each.body for each in taken] == ["moored"]
    assert asked == ["a secret", "moored"], "a filter may count, so it is asked once"


def test_handlers_of_loggers_above_count_as_far_as_records_go_there(
    taken: list[Any], log: logging.Logger
) -> None:
    inner = alone(log)
    inner.info("no handler")
    log.addHandler(Kept(logging.ERROR))
    inner.info("too low")
    log.addHandler(ByItself(logging.INFO))
    inner.debug("too low")
    inner.info("a handler with a way of its own")
    assert [each.body for each in taken] == ["no handler", "a handler with a way of its own"]


def test_a_record_within_a_handler_says_nothing_of_the_one_around_it(
    taken: list[Any], log: logging.Logger
) -> None:
    inner = alone()
    inner.addHandler(Kept())

    class Speaking(Kept):
        def filter(self, record: logging.LogRecord) -> bool:
            inner.error("taken")
            return False

    log.addHandler(Speaking())
    log.error("refused")
    assert [each.body for each in taken] == ["taken"]


def test_lines_that_structlog_has_made_json_of_have_their_fields(
    taken: list[Any], log: logging.Logger
) -> None:
    structlog.configure(
        processors=[structlog.stdlib.add_log_level, structlog.processors.JSONRenderer()],
        logger_factory=structlog.stdlib.LoggerFactory(),
    )
    try:
        structlog.get_logger("quay").bind(crane=7).warning("box unloaded", box={"id": "B4"})
    finally:
        structlog.reset_defaults()
    long = json.dumps({"event": "x" * 65_536})
    others = ['{"box": "B4"}', '{"event": "cut o', '{"event": {}}', long]
    for each in others:
        log.warning(each)

    unloaded, *texts = taken
    own = {key: value for key, value in unloaded.attributes.items() if not key.startswith("code.")}
    assert unloaded.body == "box unloaded"
    assert own == {"crane": 7, "box": '{"id": "B4"}', "level": "warning"}
    assert [each.body[:20] for each in texts] == [each[:20] for each in others]


def test_records_of_structlog_have_their_fields(taken: list[Any]) -> None:
    structlog.configure(
        processors=[
            structlog.stdlib.add_log_level,
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        logger_factory=structlog.stdlib.LoggerFactory(),
    )
    try:
        crane = structlog.get_logger("quay").bind(crane=7)
        crane.warning("box unloaded", box="B4")
        try:
            raise KeyError("B5")
        except KeyError as error:
            crane.exception("box lost")
            crane.error("box lost", exc_info=error)
    finally:
        structlog.reset_defaults()
    unloaded, *lost = taken
    own = {key: value for key, value in unloaded.attributes.items() if not key.startswith("code.")}
    assert (unloaded.body, own) == ("box unloaded", {"crane": 7, "box": "B4", "level": "warning"})
    for each in lost:
        assert (each.body, each.attributes["exception.type"]) == ("box lost", "KeyError")
        assert "exc_info" not in each.attributes


def test_a_dictionary_that_is_logged_becomes_attributes(
    taken: list[Any], log: logging.Logger
) -> None:
    log.info({"message": "box unloaded", "box": "B4"})
    log.info({"box": "B5"})
    assert [each.body for each in taken] == ["box unloaded", "{'box': 'B5'}"]
    assert [each.attributes["box"] for each in taken] == ["B4", "B5"]


def test_a_message_that_cannot_be_read_is_its_class(taken: list[Any], log: logging.Logger) -> None:
    class Broken:
        def __repr__(self) -> str:
            raise ValueError("no text")

    log.info(Broken())
    log.info({"event": Broken(), "box": "B4"})
    assert [each.body for each in taken] == ["<Broken>", "<Broken>"]


def test_an_object_is_told_as_its_class_tells_it(taken: list[Any], log: logging.Logger) -> None:
    class Ship:
        def __str__(self) -> str:
            return "Gray Heron"

    log.info("moored", extra={"ship": Ship()})
    assert taken[0].attributes["ship"] == "Gray Heron"


def test_secrets_among_the_fields_are_left_out(taken: list[Any], log: logging.Logger) -> None:
    fields = {
        "user": {"id": 7, "password": "opensesame"},
        "api_token": "opensesame",
        "url": "https://ada:opensesame@quay.example/",
        "box": "B4",
    }
    log.info("moored", extra=fields)
    log.info({"event": "moored", **fields})
    for record in taken:
        named = {key: value for key, value in record.attributes.items() if key[:5] != "code."}
        assert named == {
            "user": '{"id": 7, "password": ***}',
            "url": "https://***@quay.example/",
            "box": "B4",
        }
    assert len(taken) == 2
