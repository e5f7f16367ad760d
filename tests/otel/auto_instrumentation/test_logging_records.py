# SPDX-License-Identifier: Apache-2.0
"""`logging` records that the application's handlers accept are exported with their fields."""

from __future__ import annotations

import json
import logging
import multiprocessing
import pickle
import queue
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from logging.handlers import BufferingHandler, QueueHandler, SocketHandler
from typing import Any

import pytest
import structlog
from opentelemetry.sdk.resources import Resource

from heliograph.catalog import Catalog
from heliograph.otel._auto_instrumentation.logging_records import LoggingRecords
from heliograph.otel._conversion.logs import OwnLogging
from heliograph.otel._recording.attributes import AttributeLimits
from heliograph.otel._recording.bound_fields import BoundFields
from tests.support.timeouts import WAIT_TIMEOUT_S


@pytest.fixture
def exported() -> Iterator[list[Any]]:
    """The log records that would be exported."""
    found: list[Any] = []
    exporter = OwnLogging(Resource({}), lambda record: found.append(record.log_record))
    bound = BoundFields(Catalog([]))
    records = LoggingRecords(exporter, AttributeLimits(), 1000, (), Counter(), bound)
    records.attach()
    yield found
    records.detach()


def isolated_logger(parent: logging.Logger | None = None) -> logging.Logger:
    """Create an unregistered logger, because pytest adds a handler to all others."""
    log = logging.Logger("quay", logging.DEBUG)  # noqa: LOG001
    log.parent = parent
    return log


@pytest.fixture
def log() -> logging.Logger:
    return isolated_logger()


class SilentHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        pass


class CustomHandleHandler(SilentHandler):
    def handle(self, record: logging.LogRecord) -> bool:
        return False


def test_records_rejected_by_all_handlers_are_not_exported(
    exported: list[Any], log: logging.Logger
) -> None:
    log.addHandler(SilentHandler(logging.WARNING))
    log.addHandler(logging.NullHandler())
    log.debug("Content: %s", {"code": "login('ada', 'opensesame')"})
    log.warning("the kernel has no children")
    assert [each.body for each in exported] == ["the kernel has no children"]


def test_handler_filter_prevents_the_export(exported: list[Any], log: logging.Logger) -> None:
    filtered: list[str] = []
    handler = SilentHandler()
    handler.addFilter(lambda record: filtered.append(record.msg) or "secret" not in record.msg)
    log.addHandler(handler)
    log.info("a secret")
    log.info("moored")
    assert [each.body for each in exported] == ["moored"]
    assert filtered == ["a secret", "moored"], "a filter may count, so it is filtered once"


def test_ancestor_handlers_decide_whether_a_record_is_exported(
    exported: list[Any], log: logging.Logger
) -> None:
    inner = isolated_logger(log)
    inner.info("no handler")
    log.addHandler(SilentHandler(logging.ERROR))
    inner.info("too low")
    log.addHandler(CustomHandleHandler(logging.INFO))
    inner.debug("too low")
    inner.info("a handler with a way of its own")
    assert [each.body for each in exported] == ["no handler", "a handler with a way of its own"]


def test_nested_record_does_not_mark_the_outer_one_as_accepted(
    exported: list[Any], log: logging.Logger
) -> None:
    inner = isolated_logger()
    inner.addHandler(SilentHandler())

    class LoggingFilterHandler(SilentHandler):
        def filter(self, record: logging.LogRecord) -> bool:
            inner.error("taken")
            return False

    log.addHandler(LoggingFilterHandler())
    log.error("refused")
    assert [each.body for each in exported] == ["taken"]


def test_structlog_json_lines_are_parsed_into_attributes(
    exported: list[Any], log: logging.Logger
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
    others = ['{"box": "B4"}', '{"event": "cut o', '{"event": {}}', '{"event": "a"} b', long]
    for each in others:
        log.warning(each)

    unloaded, *texts = exported
    fields = {
        key: value for key, value in unloaded.attributes.items() if not key.startswith("code.")
    }
    assert unloaded.body == "box unloaded"
    assert fields == {"crane": 7, "box": '{"id": "B4"}', "level": "warning"}
    assert [each.body[:20] for each in texts] == [each[:20] for each in others]


def test_structlog_fields_become_attributes(exported: list[Any]) -> None:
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
    unloaded, *lost = exported
    fields = {
        key: value for key, value in unloaded.attributes.items() if not key.startswith("code.")
    }
    assert (unloaded.body, fields) == (
        "box unloaded",
        {"crane": 7, "box": "B4", "level": "warning"},
    )
    for each in lost:
        assert (each.body, each.attributes["exception.type"]) == ("box lost", "KeyError")
        assert "exc_info" not in each.attributes


def test_logged_dictionary_becomes_attributes(exported: list[Any], log: logging.Logger) -> None:
    log.info({"message": "box unloaded", "box": "B4"})
    log.info({"box": "B5"})
    assert [each.body for each in exported] == ["box unloaded", "{'box': 'B5'}"]
    assert [each.attributes["box"] for each in exported] == ["B4", "B5"]


def test_unreadable_message_is_exported_as_its_class_name(
    exported: list[Any], log: logging.Logger
) -> None:
    class Broken:
        def __repr__(self) -> str:
            raise ValueError("no text")

    log.info(Broken())
    log.info({"event": Broken(), "box": "B4"})
    assert [each.body for each in exported] == ["<Broken>", "<Broken>"]


def test_extra_object_is_converted_with_str(exported: list[Any], log: logging.Logger) -> None:
    class Ship:
        def __str__(self) -> str:
            return "Gray Heron"

    log.info("moored", extra={"ship": Ship()})
    assert exported[0].attributes["ship"] == "Gray Heron"


@pytest.mark.security
def test_secret_fields_are_omitted_or_redacted(exported: list[Any], log: logging.Logger) -> None:
    fields = {
        "user": {"id": 7, "password": "opensesame"},
        "api_token": "opensesame",
        "url": "https://ada:opensesame@quay.example/",
        "box": "B4",
    }
    log.info("moored", extra=fields)
    log.info({"event": "moored", **fields})
    for record in exported:
        named = {key: value for key, value in record.attributes.items() if key[:5] != "code."}
        assert named == {
            "user": '{"id": 7, "password": "***"}',
            "url": "https://***@quay.example/",
            "box": "B4",
        }
    assert len(exported) == 2


def test_dictionary_without_a_message_has_no_secrets_in_the_body(
    exported: list[Any], log: logging.Logger
) -> None:
    log.info({"user": {"id": 7, "password": "opensesame"}, "url": "https://ada:opensesame@quay/"})
    assert "'id': 7" in exported[0].body
    assert "opensesame" not in exported[0].body


def forward_through_queue(log: logging.Logger) -> logging.LogRecord:
    with closing(multiprocessing.get_context("spawn").Queue()) as records:
        log.addHandler(QueueHandler(records))
        log.error("forwarded")
        return records.get(timeout=WAIT_TIMEOUT_S)


def forward_through_socket(log: logging.Logger) -> logging.LogRecord:
    with socket.create_server(("127.0.0.1", 0)) as server:
        with closing(SocketHandler(*server.getsockname())) as handler:
            log.addHandler(handler)
            log.error("forwarded")
        connection, _ = server.accept()
        with connection, connection.makefile("rb") as stream:
            stream.read(4)  # the length
            return logging.makeLogRecord(pickle.load(stream))


@pytest.mark.parametrize("forward", [forward_through_queue, forward_through_socket])
def test_forwarded_record_is_exported_once_and_reaches_the_handlers(exported, log, forward):
    receiver = isolated_logger()
    receiver.addHandler(received := BufferingHandler(10))

    receiver.handle(forward(log))

    assert [each.body for each in exported] == ["forwarded"]
    (record,) = received.buffer
    assert not [name for name in vars(record) if name.startswith("_")]


def test_forwarded_record_is_exported_by_the_receiver_if_the_sender_does_not(log, request):
    record = forward_through_socket(log)
    exported = request.getfixturevalue("exported")

    isolated_logger().handle(record)

    assert [each.body for each in exported] == ["forwarded"]


def test_local_handlers_do_not_see_the_mark_of_an_exported_record(exported, log):
    local = queue.SimpleQueue()
    log.parent = isolated_logger()
    log.parent.addHandler(QueueHandler(local))

    forward_through_socket(log)

    assert not [name for name in vars(local.get()) if name.startswith("_")]


@pytest.mark.parametrize(("limit", "kept"), [(128, 128), (256, 134)])
def test_record_with_too_many_fields_keeps_its_exception_and_counts_the_rest(
    log, monkeypatch, request, limit, kept
):
    monkeypatch.setenv("OTEL_ATTRIBUTE_COUNT_LIMIT", str(limit))
    exported = request.getfixturevalue("exported")

    log.error("failed", exc_info=KeyError("a"), extra={f"field_{n}": n for n in range(200)})

    (record,) = exported
    assert record.attributes["exception.type"] == "KeyError"
    assert {"exception.message", "exception.stacktrace"} <= record.attributes.keys()
    assert len(record.attributes) == kept
    assert record.attributes.dropped == 206 - kept  # 3 for the code, and 3 for the exception


def test_record_from_a_socket_keeps_its_stack_trace(
    exported: list[Any], log: logging.Logger
) -> None:
    log.handle(logging.makeLogRecord({"name": "quay", "levelno": 40, "exc_text": "Traceback"}))
    assert exported[0].attributes["exception.stacktrace"] == "Traceback"


@pytest.mark.parametrize(("level", "name"), [(logging.ERROR, "ERROR"), (25, "SUCCESS")])
def test_severity_has_no_color_codes(
    exported: list[Any], log: logging.Logger, level: int, name: str
) -> None:
    class ColoringHandler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            record.levelname = f"\x1b[1;31m{record.levelname}\x1b[0m   "

    log.addHandler(ColoringHandler())
    log.handle(logging.makeLogRecord({"name": log.name, "levelno": level, "levelname": name}))
    assert [record.severity_text for record in exported] == [name]
