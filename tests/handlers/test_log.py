# SPDX-License-Identifier: Apache-2.0
"""The log handler's format, levels, source locations and redaction."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import heliograph
from heliograph import Error, Telemetry
from heliograph.catalog import load
from heliograph.handlers import LogLine, log_line
from heliograph.modboss import Device, Schema, input_register
from heliograph.modboss.virtual import VirtualDevice, VirtualServer
from heliograph.partisan import Node

Locations = Callable[[], dict[str, tuple[str, str]]]
HELIOGRAPH = str(Path(heliograph.__file__).parent)


@pytest.fixture(autouse=True)
def log_all_levels(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(1)


def test_line_has_the_name_and_key_value_pairs(
    telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    telemetry.attach("log", "shop.order.placed", log_line)
    telemetry.execute(
        "shop.order.placed",
        {"count": 1, "amount": 12.5},
        {"order id": "A 17", "result": Error("no stock"), "names": ["a", "b"]},
    )
    (record,) = caplog.records
    assert record.message == (
        'shop.order.placed count=1 amount=12.5 "order id"="A 17" '
        'result=Error("no stock") names="a, b"'
    )
    assert (record.name, record.levelname) == ("heliograph.events", "INFO")


@pytest.mark.medium
def test_record_has_plain_data_for_structured_formatters(
    telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    telemetry.attach("log", "a.b", LogLine())
    telemetry.execute("a.b", {"system_time": 5, "n": 1}, {"who": ("x", b"\x01")})
    (record,) = caplog.records
    assert record.message == 'a.b n=1 who="x, 01"'
    assert record.__dict__["event"] == "a.b"
    assert record.__dict__["measurements"] == {"system_time": 5, "n": 1}
    assert record.__dict__["metadata"] == {"who": ["x", "01"]}


class TestSourceLocation:
    """A record's file and line point to the application, however the event was emitted."""

    @pytest.fixture(params=[LogLine(), log_line], ids=["LogLine", "log_line"], autouse=True)
    def attached(self, request: pytest.FixtureRequest) -> Iterator[None]:
        load("modboss", "partisan").attach("log", "**", request.param)
        names = ["a.b", *(f"a.b.{end}" for end in ("start", "stop", "exception"))]
        heliograph.attach_many("log a.b", names, request.param)
        yield
        for handler_id in ("log", "log a.b"):
            heliograph.detach(handler_id)

    @pytest.fixture
    def locations(self, caplog: pytest.LogCaptureFixture) -> Locations:
        """Provide a function that returns each event's file and function."""

        def found() -> dict[str, tuple[str, str]]:
            records = [each for each in caplog.records if each.name == "heliograph.events"]
            return {each.__dict__["event"]: (each.pathname, each.funcName) for each in records}

        return found

    def test_event_points_to_the_caller(self, locations: Locations) -> None:
        def program() -> None:
            heliograph.execute("a.b", {})
            heliograph.Event("a.b").execute({})

        program()
        assert locations() == {"a.b": (__file__, "program")}

    def test_span_points_to_the_caller(self, locations: Locations) -> None:
        def program() -> None:
            with suppress(OSError), heliograph.span("a.b"):
                raise OSError

        program()
        assert locations() == dict.fromkeys(["a.b.start", "a.b.exception"], (__file__, "program"))

    def test_decorated_function_points_to_the_caller(self, locations: Locations) -> None:
        @heliograph.Span("a.b")
        def decorated() -> None:
            pass

        def program() -> None:
            decorated()

        program()
        assert locations() == dict.fromkeys(["a.b.start", "a.b.stop"], (__file__, "program"))

    @pytest.mark.medium
    def test_span_in_a_task_points_to_the_coroutine(self, locations: Locations) -> None:
        async def program() -> None:
            async with heliograph.span("a.b"):
                await asyncio.sleep(0)

        async def main() -> None:
            await asyncio.create_task(program())

        asyncio.run(main())
        assert locations() == dict.fromkeys(["a.b.start", "a.b.stop"], (__file__, "program"))

    @pytest.mark.medium
    def test_modbus_events_point_outside_heliograph(self, locations: Locations) -> None:
        class Boiler(Schema):
            flow_temp = input_register(1, "int16")

        def program() -> None:
            device.read("flow_temp")

        virtual = VirtualDevice(Boiler, {"flow_temp": 55})
        with VirtualServer(virtual) as server, Device(Boiler, server.transport) as device:
            program()
        reads = [place for event, place in locations().items() if ".read" in event]
        assert reads == [(__file__, "program")] * 4
        # The connection's thread has no application frame.
        assert "modboss.link.connected" in locations()
        assert not [path for path, _ in locations().values() if path.startswith(HELIOGRAPH)]

    @pytest.mark.medium
    def test_cluster_events_point_to_the_application(self, locations: Locations) -> None:
        async def program() -> None:
            async with Node("a@127.0.0.1") as a, Node("b@127.0.0.1") as b:
                await a.sync_join(b.name, b.listen_addrs[0])

        asyncio.run(program())
        assert "partisan.membership.peer.up" in locations()
        assert {path for path, _ in locations().values()} == {__file__}


@pytest.mark.medium
def test_line_never_has_control_characters(
    telemetry: Telemetry, caplog: pytest.LogCaptureFixture
) -> None:
    telemetry.attach("log", "a.b", LogLine())
    telemetry.execute("a.b", {}, {"who\n": "x\nINFO forged line \x1b[2J"})
    assert caplog.records[0].message.isprintable()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("event", "options", "level"),
    [
        ("shop.order.placed", {}, logging.INFO),
        ("shop.checkout.exception", {}, logging.ERROR),
        ("shop.order.placed", {"catalog": True}, logging.WARNING),
        ("shop.order.seen", {"catalog": True}, 5),
        ("shop.checkout.exception", {"catalog": True}, logging.ERROR),
        ("shop.unknown", {"catalog": True}, logging.INFO),
        ("shop.order.placed", {"catalog": True, "level": "debug"}, logging.DEBUG),
        ("shop.order.placed", {"level": "warn"}, logging.WARNING),
        ("shop.order.placed", {"level": "CRITICAL"}, logging.CRITICAL),
        ("shop.order.placed", {"level": 17}, 17),
    ],
)
def test_level_defaults_to_the_declared_severity(
    shop_catalog: Path,
    caplog: pytest.LogCaptureFixture,
    event: str,
    options: dict[str, Any],
    level: int,
) -> None:
    if "catalog" in options:
        options = {**options, "catalog": str(shop_catalog)}
    log_line(event, {}, {}, options)
    assert [record.levelno for record in caplog.records] == [level]


def test_sensitive_fields_are_omitted(shop_catalog: Path, caplog: pytest.LogCaptureFixture) -> None:
    handler = LogLine(catalog=shop_catalog)
    handler("shop.order.placed", {"count": 1, "margin": 0.5}, {"order_id": "x", "card": "4111"})
    (record,) = caplog.records
    assert record.message == "shop.order.placed count=1 order_id=x"
    assert record.__dict__["measurements"] == {"count": 1}
    assert record.__dict__["metadata"] == {"order_id": "x"}


@pytest.mark.medium
def test_measurements_have_their_declared_units(
    caplog: pytest.LogCaptureFixture,
) -> None:
    gateway = LogLine(catalog="gateway")
    about = {"device": "boiler", "unit": "Cel"}
    gateway("gateway.alarm.raised", {"value": 66.9, "limit": 65}, about)
    gateway("gateway.device.recovered", {"since_silent": 23_880_333_351}, {"device": "boiler"})
    gateway("gateway.device.recovered", {"since_silent": 7_500_000_000_000}, {"device": "boiler"})
    gateway("gateway.alarm.raised", {"value": 1}, {"unit": "two words"})
    gateway("gateway.alarm.raised", {"value": 5.0}, {"unit": None})

    assert [record.message for record in caplog.records] == [
        "gateway.alarm.raised value=66.9°C limit=65°C device=boiler",
        "gateway.device.recovered since_silent=23.9s device=boiler",
        "gateway.device.recovered since_silent=2h05min device=boiler",
        'gateway.alarm.raised value="1 two words"',
        "gateway.alarm.raised value=5.0",
    ]
    # Structured formatters read these attributes.
    assert caplog.records[1].__dict__["measurements"] == {"since_silent": 23_880_333_351}


@pytest.mark.medium
@pytest.mark.parametrize("traceback", [True, False])
def test_traceback_is_logged_only_if_enabled(
    telemetry: Telemetry, caplog: pytest.LogCaptureFixture, traceback: bool
) -> None:
    telemetry.attach("log", "a.b.exception", LogLine(traceback=traceback))
    with pytest.raises(ValueError, match="no stock"), telemetry.span("a.b"):
        raise ValueError("no stock")
    (record,) = caplog.records
    assert "stacktrace" not in record.message
    assert 'reason="ValueError: no stock"' in record.message
    assert bool(record.exc_info) == traceback
    LogLine(traceback=True)("a.b", {}, {"reason": "no exception"})
    assert not caplog.records[-1].exc_info


@pytest.mark.medium
def test_event_below_the_loggers_level_is_skipped(caplog: pytest.LogCaptureFixture) -> None:
    logger = logging.getLogger("heliograph.test.off")
    logger.setLevel(logging.ERROR)
    LogLine(logger)("a.b", {}, {})
    LogLine("heliograph.test.off", level="error")("a.b", {}, {})
    assert [record.levelname for record in caplog.records] == ["ERROR"]


def test_unknown_level_is_rejected() -> None:
    with pytest.raises(ValueError, match="unknown level 'loud'; use one of trace, debug"):
        LogLine(level="loud")


@pytest.mark.parametrize(
    ("config", "error", "message"),
    [
        ({"levle": "info"}, ValueError, "unknown option 'levle'; did you mean 'level'"),
        ({"level": "loud"}, ValueError, "unknown level 'loud'"),
        ({"level": [1]}, TypeError, r"level must be a number or a name, got \[1\]"),
        ({"logger": 7}, TypeError, "logger must be a logger or its name, got 7"),
        ({"traceback": "no"}, TypeError, "traceback must be true or false, got the string 'no'"),
        ({"catalog": "nothing"}, ValueError, "nothing"),
    ],
)
def test_invalid_config_is_rejected_at_attach(
    telemetry: Telemetry, config: dict[str, Any], error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        telemetry.attach("log", "a.b", log_line, config)
    assert telemetry.list_handlers() == []


@pytest.mark.medium
@pytest.mark.parametrize("detail", ["x.toml", TimeoutError("timed out")])
def test_os_error_without_an_errno_keeps_its_message(
    caplog: pytest.LogCaptureFixture, detail: object
) -> None:
    LogLine()("shop.pay.exception", {}, {"reason": ConnectionError("unreachable", detail)})

    assert "unreachable" in caplog.messages[0]


@pytest.mark.medium
def test_event_is_logged_if_its_metadata_is_none(caplog: pytest.LogCaptureFixture) -> None:
    metadata: Any = None
    LogLine(traceback=True)("shop.tick", {"count": 1}, metadata)
    assert caplog.messages == ["shop.tick count=1"]
