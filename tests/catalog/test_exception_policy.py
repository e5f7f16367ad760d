# SPDX-License-Identifier: Apache-2.0
"""With `exceptions: class`, nothing prints or exports an exception's message."""

import asyncio
import io
import logging
from contextlib import suppress

import pytest

from heliograph import Error, Telemetry, otel
from heliograph._tools.checks.diff import diff
from heliograph.catalog import Catalog, load_text
from heliograph.catalog._embedding.catalog_values import serialize_catalog
from heliograph.catalog._policy import register
from heliograph.handlers import Console, JsonLines, LogLine
from heliograph.poller import Poller
from heliograph.stream import Snapshot
from heliograph.testing import capture
from tests.support.collectors import FakeCollector

CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
exceptions: class
fields:
  result: {type: result, brief: Result}
  about: {type: any, brief: Whatever is known}
  cause: {type: exception, brief: Cause}
  folder: {type: string, brief: Where it was looked for, sensitivity: sensitive}
events:
  shop.import.refused: {brief: An import was refused, metadata: [cause, about, stacktrace]}
  shop.queue: {brief: Orders that wait, metadata: [folder?]}
spans:
  shop.read: {brief: A file is read, stop: {metadata: [result?, about?, folder?]}}
  shop.sum: {brief: Orders are added up, exceptions: text, metadata: [folder?]}
"""
FRAMES_CATALOG = CATALOG.replace("exceptions: class", "exceptions: frames")
SECRET = "ann"


@pytest.fixture
def catalog() -> Catalog:
    return Catalog([load_text(CATALOG, "shop.yaml")])


def missing() -> FileNotFoundError:
    return FileNotFoundError(2, "No such file", f"/home/{SECRET}/orders.csv")


def fail(telemetry: Telemetry) -> None:
    """Emit an exception that contains a secret through every possible path."""
    with suppress(OSError), telemetry.span("shop.read") as reading:
        reading.metadata["folder"] = f"/home/{SECRET}"
        reading.metadata["about"] = [missing()]
        raise missing()
    with telemetry.span("shop.read") as reading:
        reading.metadata["result"] = Error(missing())
    with telemetry.span("shop.read") as reading:
        reading.metadata["result"] = Error((missing(), 1))
    telemetry.execute("shop.import.refused", {}, {"cause": missing(), "about": {"why": missing()}})

    def handler(*_: object) -> None:
        raise missing()

    telemetry.attach("faulty", "shop.queue", handler, on_failure="keep")
    telemetry.execute("shop.queue", {}, {"folder": SECRET})
    telemetry.detach("faulty")
    poller = Poller(telemetry=telemetry)
    poller.add("shop.queue", handler)
    assert poller.poll() == {"shop.queue": "error"}


EVENTS = [
    "shop.read.stop",
    "shop.read.exception",
    "shop.import.refused",
    "telemetry.handler.failure",
    "heliograph.poller.failure",
]


@pytest.mark.security
def test_handlers_only_show_the_exception_class(
    catalog: Catalog, tmp_path, caplog: pytest.LogCaptureFixture
) -> None:
    telemetry, console, logged = Telemetry(), io.StringIO(), io.StringIO()
    lines = logging.StreamHandler(logged)
    logger = logging.getLogger("tests.withheld")
    logger.addHandler(lines)
    logger.propagate = False
    logger.setLevel(logging.INFO)
    with JsonLines(tmp_path / "events.jsonl", catalog=catalog) as written:
        telemetry.attach_many("console", EVENTS, Console(console, catalog=catalog))
        telemetry.attach_many("json", EVENTS, written)
        telemetry.attach_many("log", EVENTS, LogLine(logger, catalog=catalog, traceback=True))
        fail(telemetry)

    for text in (
        console.getvalue(),
        (tmp_path / "events.jsonl").read_text(),
        logged.getvalue(),
    ):
        assert SECRET not in text
        assert "Traceback" not in text
        assert "test_withheld" not in text
        assert [line.count("FileNotFoundError") for line in text.splitlines()] == [2, 1, 1, 2, 1, 1]


def test_stream_repr_omits_the_message_but_snapshots_keep_it(catalog: Catalog) -> None:
    telemetry = Telemetry()

    stream = catalog.stream("shop.**", telemetry=telemetry)
    fail(telemetry)
    with telemetry.span("shop.sum", {"folder": SECRET}):
        pass
    stream.close()

    async def take() -> list[Snapshot]:
        return [each async for each in stream]

    snapshots = asyncio.run(take())
    assert SECRET not in f"{snapshots} {[each.metadata for each in snapshots]}"
    assert "FileNotFoundError" in str(snapshots[1])
    assert SECRET in snapshots[1].metadata["folder"]
    assert isinstance(snapshots[1].metadata["reason"], FileNotFoundError)


def test_failure_logs_only_show_the_exception_class(
    catalog: Catalog, caplog: pytest.LogCaptureFixture
) -> None:
    telemetry = Telemetry()
    catalog.attach("any", "shop.**", lambda *_: None, telemetry=telemetry)

    fail(telemetry)

    assert [record.getMessage() for record in caplog.records] == [
        "handler 'faulty' failed on shop.queue: FileNotFoundError; it stays attached (failure 1)",
        "measurement 'shop.queue' failed: FileNotFoundError; it will run again on schedule",
    ]
    assert SECRET not in caplog.text


@pytest.mark.security
@pytest.mark.medium
@pytest.mark.parametrize("record", [False, True])
def test_export_only_has_the_exception_class(tmp_path, record: bool) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text(CATALOG)
    telemetry = Telemetry()
    with FakeCollector() as fake_collector:
        bridge = otel.configure(
            fake_collector.http,
            service_name="shop",
            catalogs=[str(file), "heliograph"],
            telemetry=telemetry,
            record_exceptions=record,
        )
        fail(telemetry)
        with suppress(LookupError), telemetry.span("shop.sum"):
            raise LookupError("no such order")
        bridge.shutdown(30)
        fake_collector.span("shop.sum")

        missing = "FileNotFoundError"
        reads = [span for span in fake_collector.spans if span.name == "shop.read"]
        assert [span.status_message for span in reads[:2]] == [missing, missing]
        assert SECRET not in f"{fake_collector.spans} {fake_collector.logs}"
        withheld = [log for log in fake_collector.logs if log.event_name != "shop.sum.exception"]
        assert "test_withheld" not in str(withheld)
        classes = [log.attributes.get("exception.type") for log in withheld]
        assert [each for each in classes if each is not None] == [missing] * 4
        assert fake_collector.span("shop.sum").status_message == "LookupError: no such order"


@pytest.mark.medium
@pytest.mark.parametrize("name", ["shop.queue", "north_queue"])
def test_poller_failure_is_redacted_like_the_measurements_event(
    catalog: Catalog, name: str
) -> None:
    def measure() -> None:
        raise LookupError(SECRET)

    telemetry = Telemetry()
    console = io.StringIO()
    telemetry.attach("console", "heliograph.poller.failure", Console(console, catalog=catalog))
    register(catalog.documents)
    poller = Poller(telemetry=telemetry)
    poller.add(name, measure, event="shop.queue")

    with capture(telemetry=telemetry) as events:
        poller.poll()

    for text in (console.getvalue(), repr(events.one("heliograph.poller.failure"))):
        assert "LookupError" in text
        assert SECRET not in text


@pytest.mark.medium
def test_frames_setting_exports_the_stack_but_no_message(collector: FakeCollector) -> None:
    catalog = Catalog([load_text(FRAMES_CATALOG, "shop.yaml")])
    telemetry = Telemetry()
    bridge = otel.configure(collector.http, catalogs=catalog, telemetry=telemetry)

    fail(telemetry)
    bridge.shutdown()

    assert "in fail" in collector.log("shop.read.exception").attributes["exception.stacktrace"]
    assert f"/home/{SECRET}/" not in repr(collector.batches)


def test_frames_setting_is_serialized_and_compared() -> None:
    without_frames = load_text(CATALOG)
    with_frames = load_text(FRAMES_CATALOG)

    assert serialize_catalog(with_frames)["spans"]["shop.read"]["exceptions"] == "frames"
    assert {change.impact for change in diff(without_frames, with_frames).changes} == {"additive"}
    assert {change.impact for change in diff(with_frames, without_frames).changes} == {"breaking"}
