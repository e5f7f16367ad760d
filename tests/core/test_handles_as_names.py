# SPDX-License-Identifier: Apache-2.0
"""Every kind of handle, in every parameter that takes the name of an event or a span."""

from __future__ import annotations

import asyncio
import json
import pickle
import tarfile
from functools import cache
from types import ModuleType, SimpleNamespace

import pytest

from heliograph import Event, Span, Telemetry, metrics, stream
from heliograph._tools.generators import python, standalone
from heliograph.catalog import Catalog, load_text
from heliograph.handlers import Console, JsonLines, LogLine
from heliograph.poller import Poller
from heliograph.testing import Captured, capture
from tests.support.processes import REPOSITORY

RELEASED = REPOSITORY / "tests" / "released"
EVENT = "parcels.queued"
SPAN = "parcels.ship"
SPAN_EVENTS = [f"{SPAN}.start", f"{SPAN}.stop", f"{SPAN}.exception"]
PARCELS = """
catalog: parcels
version: 1.0.0
brief: Parcels
events:
  parcels.queued: {brief: A parcel is queued}
  parcels.lost: {brief: A parcel is lost}
spans:
  parcels.ship: {brief: A parcel is shipped}
"""


@cache
def catalog():
    return Catalog([load_text(PARCELS)])


def import_source(source):
    module = ModuleType("generated")
    exec(compile(source, "generated", "exec", dont_inherit=True), vars(module))
    return module


def import_handles(source):
    module = import_source(source)
    return module.QUEUED, module.SHIP


KINDS = {
    "plain": lambda: (Event(EVENT), Span(SPAN)),
    "other dispatcher": lambda: (Telemetry().event(EVENT), Telemetry().spanning(SPAN)),
    "typed": lambda: import_handles(python.render(load_text(PARCELS))),
    "unpickled": lambda: pickle.loads(pickle.dumps(KINDS["typed"]())),
    "standalone": lambda: import_handles(standalone.render(load_text(PARCELS))),
}


@pytest.fixture(scope="module", params=KINDS)
def handles(request):
    """An event's handle and a span's."""
    return KINDS[request.param]()


def ignore(*_arguments):
    pass


def attached_by(attach):
    """Return the events that `attach` subscribes to on a new dispatcher."""
    telemetry = Telemetry()
    _subscription = attach(telemetry)  # a stream closes when it is collected
    return [handler.event for handler in telemetry.list_handlers()]


def emit_all(telemetry):
    for name in "parcels.lost", EVENT, *SPAN_EVENTS:
        telemetry.execute(name, {}, {"telemetry_span_context": 1})


def captured(*patterns, emit=emit_all):
    """Capture events without the catalog discovery of `capture`, which is slow."""
    telemetry = Telemetry()
    events = Captured(patterns)
    telemetry.observe(events._record, on_failure="raise")
    emit(telemetry)
    return events


def polled(name, **options):
    poller = Poller(telemetry=Telemetry())
    poller.add(name, dict, **options)
    (measurement,) = poller.measurements()
    poller.remove(name)
    return measurement.event


def listed(prefix):
    telemetry = Telemetry()
    telemetry.attach_many("h", catalog().events, ignore)
    return [handler.event for handler in telemetry.list_handlers(prefix)]


def aggregate(telemetry):
    counter = metrics.counter("parcels.count", event=[EVENT, f"{SPAN}.stop"])
    return metrics.Aggregate([counter], telemetry=telemetry)


ONE_EVENT = {
    "attach": lambda h: attached_by(lambda t: t.attach("h", h, ignore)),
    "Event": Event,
    "Telemetry.event": lambda h: Telemetry().event(h).name,
    "Poller.add": polled,
    "Poller.add(event)": lambda h: polled("other", event=h),
    "Catalog.check": lambda h: catalog().check(h, {"undeclared": 1}),
    "Document.find_event": lambda h: catalog().documents[0].find_event(h).name,
    "Aggregate.source": aggregate(Telemetry()).source,
    "assert_sequence": lambda h: captured().assert_sequence("parcels.lost", h)[1].event,
}
EXPECTED_EVENT = {
    "one": lambda h: captured().one(h).event,
    "assert_event": lambda h: captured().assert_event(h).event,
    "wait_for": lambda h: captured().wait_for(h).event,
    "until": lambda h: asyncio.run(captured().until(h)).event,
}
SEVERAL_EVENTS = {
    "attach_many": lambda h: attached_by(lambda t: t.attach_many("h", [h, h], ignore)),
    "on": lambda h: attached_by(lambda t: t.on(h)(ignore)),
    "list_handlers": listed,
    "stream.events": lambda h: attached_by(lambda t: stream.events(h, telemetry=t)),
    "Catalog.select": lambda h: catalog().select(h),
    "Catalog.with_old_names": lambda h: catalog().with_old_names([h]),
    "Catalog.attach": lambda h: catalog().attach("h", h, ignore, telemetry=Telemetry()),
    "Catalog.on": lambda h: attached_by(lambda t: catalog().on(h, telemetry=t)(ignore)),
    "Catalog.stream": lambda h: attached_by(lambda t: catalog().stream(h, telemetry=t)),
    "Captured": lambda h: captured(h).names,
    "named": lambda h: [snapshot.event for snapshot in captured().named(h)],
    "in": lambda h: [name for name in catalog().events if h in captured(name)],
}
ONE_SPAN = {
    "span": lambda h: captured(emit=lambda t: t.span(h)(ignore)()).spans()[0].name,
    "traced": lambda h: captured(emit=lambda t: t.traced(h)(ignore)()).spans()[0].name,
    "Span": lambda h: Span(h).prefix,
    "Telemetry.spanning": lambda h: Telemetry().spanning(h).prefix,
    "spans": lambda h: captured().spans(h)[0].name,
}
METRIC_EVENTS = {
    "counter": lambda h: metrics.counter("a.b", event=h).events,
    "sum": lambda h: metrics.sum("a.b", event=[h]).events,
    "last_value": lambda h: metrics.last_value("a.b", event=h).events,
    "histogram": lambda h: metrics.histogram("a.b", event=h, unit="s").events,
    "summary": lambda h: metrics.summary("a.b", event=h).events,
    "ended_by": lambda h: metrics.last_value("a.b", tags=["depot"], ended_by=h).ended_by,
}


@pytest.mark.parametrize("call", ONE_EVENT.values(), ids=ONE_EVENT)
def test_event_parameter_accepts_only_an_event(handles, call):
    event, span = handles

    assert call(event) == call(EVENT)
    with pytest.raises(TypeError, match=r"'parcels\.ship\.stop'"):
        call(span)


@pytest.mark.parametrize("call", EXPECTED_EVENT.values(), ids=EXPECTED_EVENT)
def test_expected_span_stands_for_its_stop_event(handles, call):
    event, span = handles

    assert call(event) == EVENT
    assert call(span) == call(SPAN) == f"{SPAN}.stop"


def test_event_handle_is_its_name(handles):
    event, _ = handles
    constants = SimpleNamespace(EVENT=event)

    assert event == EVENT
    assert event != "parcels.lost"
    assert {event: 1}[EVENT] == {EVENT: 1}[event] == 1
    assert (str(event), f"{event}", json.dumps(event)) == (EVENT, EVENT, f'"{EVENT}"')
    match EVENT:
        case constants.EVENT:
            pass
        case _:
            pytest.fail("the name doesn't match its handle")


def test_execute_accepts_an_event_handle(handles, telemetry, record, calls):
    event, _ = handles
    telemetry.attach("h", EVENT, record)

    telemetry.execute(event, {"count": 1})

    assert calls == [(EVENT, {"count": 1}, {}, None)]


def test_stream_receives_an_executed_handle(handles, telemetry):
    event, _ = handles

    async def receive(*names):
        async with stream.events(*names, telemetry=telemetry) as events:
            telemetry.execute(event, {"count": 1})
            return await anext(events)

    for snapshot in asyncio.run(receive(EVENT)), asyncio.run(receive()):
        assert (snapshot.name, snapshot.measurements) == (EVENT, {"count": 1})


@pytest.mark.parametrize("with_catalog", [False, True])
def test_built_in_handlers_write_an_executed_handle_like_its_name(
    handles, with_catalog, telemetry, tmp_path, caplog, capsys, clock
):
    event, _ = handles
    options = {"catalog": catalog()} if with_catalog else {}
    journal = JsonLines(tmp_path / "events.jsonl", **options)
    for handler in journal, LogLine(**options), Console(**options):
        telemetry.attach(handler, EVENT, handler)

    with caplog.at_level("INFO"):
        for name in event, EVENT:
            telemetry.execute(name, {"count": 1})
    journal.close()

    written = (tmp_path / "events.jsonl").read_text().splitlines()
    for by_handle, by_name in written, caplog.messages, capsys.readouterr().err.splitlines():
        assert by_handle == by_name
        assert EVENT in by_handle
    assert [handler.failures for handler in telemetry.list_handlers()] == [0, 0, 0]


@pytest.mark.parametrize("call", SEVERAL_EVENTS.values(), ids=SEVERAL_EVENTS)
def test_parameter_for_several_events_expands_a_span(handles, call):
    event, span = handles

    assert list(call(event)) == [EVENT]
    assert list(call(span)) == SPAN_EVENTS


@pytest.mark.parametrize("call", ONE_SPAN.values(), ids=ONE_SPAN)
def test_span_parameter_accepts_only_a_span(handles, call):
    event, span = handles

    assert call(span) == SPAN
    with pytest.raises(TypeError, match="is an event"):
        call(event)


@pytest.mark.parametrize("call", METRIC_EVENTS.values(), ids=METRIC_EVENTS)
def test_metric_measures_the_endings_of_a_span(handles, call):
    event, span = handles

    assert call(event) == (EVENT,)
    assert call(span) == (f"{SPAN}.stop", f"{SPAN}.exception")


def test_attach_many_accepts_a_span_without_a_list(handles):
    _, span = handles

    assert attached_by(lambda t: t.attach_many("h", span, ignore)) == SPAN_EVENTS


def test_aggregate_attaches_the_events_that_its_metrics_use(handles):
    assert attached_by(lambda t: aggregate(t).attach(handles)) == [EVENT, f"{SPAN}.stop"]
    with pytest.raises(KeyError, match="unused"):
        aggregate(Telemetry()).attach([Span("parcels.unused")])


def test_assert_none_fails_only_for_the_events_of_a_handle(handles):
    captured("parcels.lost").assert_none(*handles)
    for handle in handles:
        with pytest.raises(AssertionError, match="expected no"):
            captured().assert_none(handle)


def test_handle_in_place_of_the_handler_id_is_logged(telemetry, caplog):
    telemetry.attach(Event(EVENT), "audit", ignore)

    assert "swapped" in caplog.text


@pytest.mark.medium
def test_execute_rejects_only_a_span_during_a_capture(handles, telemetry):
    event, span = handles

    with capture(telemetry=telemetry) as events:
        telemetry.execute(event)
        with pytest.raises(TypeError, match="takes an event"):
            telemetry.execute(span)

    assert events.names == [EVENT]


def test_first_only_observer_warns_about_a_span_and_stays_attached(telemetry):
    seen = []
    with telemetry._observe_first(lambda name, *_: seen.append(name)):
        with pytest.warns(RuntimeWarning, match="takes an event") as caught:
            telemetry.execute(Span(SPAN))
        telemetry.execute(Event(EVENT))
        telemetry.execute(EVENT)

    assert seen == [EVENT]
    assert caught[0].filename == __file__


@pytest.mark.medium
@pytest.mark.parametrize(
    "path",
    sorted(RELEASED.glob("*/samples/standalone-module.tar.gz")),
    ids=lambda path: path.parts[-3],
)
def test_handles_of_released_standalone_modules_are_accepted(path):
    with tarfile.open(path) as archive:
        handles = import_handles(archive.extractfile("parcels_telemetry.py").read())

    assert attached_by(lambda t: t.on(*handles)(ignore)) == [EVENT, *SPAN_EVENTS]


@pytest.mark.medium
@pytest.mark.parametrize(
    "path", sorted(RELEASED.glob("*/examples/shop/events.py")), ids=lambda path: path.parts[-4]
)
def test_handles_of_released_typed_modules_are_accepted(path):
    span = import_source(path.read_bytes()).CHECKOUT

    assert attached_by(lambda t: t.attach("h", span.stop, ignore)) == ["shop.checkout.stop"]
    assert Telemetry().spanning(span).prefix == "shop.checkout"
