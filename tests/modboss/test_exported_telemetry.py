# SPDX-License-Identifier: Apache-2.0
"""What a collector receives from Modbus devices, links and polling."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

import heliograph
from heliograph import modboss
from heliograph.modboss import AsyncDevice, DeviceError, Link, Polling, Schema, holding_register
from heliograph.modboss.faults import exception_reply
from heliograph.modboss.virtual import Close, Delay
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting
from tests.support.modbus import scripted_server
from tests.support.virtual_time import run_in_virtual_time

WATER = """
catalog: water
version: 0.1.0
brief: Tanks
fields:
  site: {type: string, brief: Name of the site, attribute: water.site, context: local}
spans:
  water.startup: {brief: The application starts}
metrics:
  water.reads: {brief: Reads, instrument: counter, event: modboss.read, tags: [unit_id]}
  water.polls: {brief: Polls, instrument: counter, event: modboss.poll.cycle, tags: [device]}
"""


class Tank(Schema):
    level = holding_register(0, "uint16")


@pytest.fixture
def catalogs(tmp_path: Path) -> list[str | Path]:
    path = tmp_path / "water.yaml"
    path.write_text(WATER, "utf-8")
    return [path, "modboss", "heliograph"]


async def poll_within_startup_span() -> None:
    async with scripted_server() as server, AsyncDevice(Tank, server.transport, name="t1") as tank:
        polling = Polling()
        polling.add(tank, every=1)
        with heliograph.bind(site="north"), heliograph.span("water.startup"):
            async with polling:
                await asyncio.sleep(2.5)
                await tank.read()


def test_each_poll_starts_a_trace_and_keeps_the_bound_fields(
    collector: FakeCollector, catalogs: list[str | Path]
) -> None:
    with exporting(collector, catalogs, telemetry=heliograph.default()):
        run_in_virtual_time(poll_within_startup_span)

    *polls, direct_read = [span for span in collector.spans if span.name == "modboss.read"]
    assert [span.parent_id for span in polls] == [None] * 3
    assert {span.attributes["water.site"] for span in polls} == {"north"}
    assert direct_read.parent_id == collector.span("water.startup").span_id


@pytest.mark.medium
def test_application_metrics_can_be_tagged_by_unit_and_device(
    collector: FakeCollector, catalogs: list[str | Path]
) -> None:
    with exporting(collector, catalogs, telemetry=heliograph.default()):
        run_in_virtual_time(poll_within_startup_span)

    assert collector.metric("water.reads").points[0].attributes == {"modbus.unit.id": 1}
    assert collector.metric("water.polls").points[0].attributes == {"modboss.poll.device": "t1"}


@pytest.mark.medium
@pytest.mark.parametrize("close_after", [1, None], ids=["idle", "closed by the device"])
def test_disconnect_does_not_belong_to_the_request_that_connected(
    collector: FakeCollector, catalogs: list[str | Path], close_after: float | None
) -> None:
    async def main() -> None:
        async with scripted_server(None, None, Close()) as server:
            with heliograph.bind(site="north"):
                tank = AsyncDevice(Tank, server.transport, close_after=close_after, retry=None)
            async with tank:
                with heliograph.bind(site="request"):
                    await tank.read()
                    await tank.read()
                await asyncio.sleep(2)
                with suppress(DeviceError):
                    await tank.read()

    with exporting(collector, catalogs, telemetry=heliograph.default()):
        run_in_virtual_time(main)

    record = next(log for log in collector.logs if log.event_name == "modboss.link.disconnected")
    assert record.trace_id is None
    assert record.attributes["water.site"] == "north"


@pytest.mark.medium
def test_request_span_has_its_queue_wait(collector: FakeCollector) -> None:
    async def main() -> None:
        async with scripted_server(Delay(2)) as server, AsyncDevice(Tank, server.transport) as tank:
            await asyncio.gather(tank.read(), tank.read())

    with exporting(collector, "modboss", telemetry=heliograph.default()):
        run_in_virtual_time(main)

    requests = [span for span in collector.spans if span.name == "modboss.read_callback"]
    waits = [span.attributes["modboss.link.queue_wait"] for span in requests]
    assert waits == pytest.approx([0, 2e9], rel=0.05)


@pytest.mark.medium
def test_plain_function_is_exported_without_link_telemetry(
    collector: FakeCollector, caplog: pytest.LogCaptureFixture
) -> None:
    with exporting(collector, ["modboss", "heliograph"], telemetry=heliograph.default()) as app:
        modboss.read(Tank, "level", lambda *_: [7])
        with pytest.raises(DeviceError):
            modboss.read(Tank, "level", lambda *_: heliograph.Error("timeout"))
        assert app.bridge.health().unusable == {}

    assert ["modboss.link.queue_wait" in span.attributes for span in collector.spans] == [False] * 4
    assert caplog.messages == []


@pytest.mark.medium
def test_300_devices_with_six_error_types_fit_the_series_limit(collector: FakeCollector) -> None:
    class RejectingClient:
        async def read_coils(self, address: int, _count: int, _device_id: int) -> list[int]:
            raise exception_reply(code=address, what="read")

    async def main() -> None:
        for name in ("north", "south"):
            link = Link(RejectingClient(), name=name)  # type: ignore[arg-type]  # a partial client
            for unit_id in range(1, 151):
                for code in range(1, 7):
                    with suppress(DeviceError):
                        await link.unit(unit_id).read("coil", code, 1)

    with exporting(collector, "modboss", telemetry=heliograph.default()):
        run_in_virtual_time(main)

    assert len(collector.metric("modbus.client.failures").points) == 300 * 6
    assert len(collector.metric("modbus.client.response.duration").points) == 300
