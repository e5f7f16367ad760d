# SPDX-License-Identifier: Apache-2.0
"""A worker that receives a pickled handle exports what the sender would."""

from __future__ import annotations

import asyncio
import importlib
import io
import os
import pickle
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import Any

import cloudpickle
import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

import heliograph
from heliograph import Event, Span, otel
from heliograph._tools.generators import python
from heliograph.catalog import Catalog, load, load_text
from heliograph.catalog._loading import loader
from heliograph.handlers import Console, JsonLines
from heliograph.otel._catalog_handlers import CatalogHandlers
from tests.support.collectors import FakeCollector
from tests.support.exporting import exporting, run_script
from tests.support.known_catalogs import forget_catalogs
from tests.support.processes import run_in_child
from tests.support.timeouts import WAIT_TIMEOUT_S

SECRET = "rye-and-spelt"
URL = f"https://mill.example/orders?token={SECRET}"
STRICT = """\
catalog: mill
version: 1.0.0
brief: A mill
fields:
  grain: {type: string, brief: Grain}
  buyer: {type: string, brief: Buyer, sensitivity: sensitive}
  recipe: {type: string, brief: Recipe, attribute: none}
  link: {type: string, brief: Link, attribute: url.full}
  user: {type: string, brief: User, context: local, sensitivity: sensitive}
  shift: {type: string, brief: Shift, context: local, attribute: none}
  origin: {type: string, brief: Origin, context: local, attribute: url.original}
events:
  mill.filled: {brief: Filled, metadata: [grain, buyer, recipe, link]}
  mill.swept: {brief: Swept}
  mill.packed: {deprecated: {renamed_to: mill.filled}}
spans:
  mill.grind: {brief: Grinding, metadata: [grain, buyer, recipe, link], exceptions: class}
metrics:
  mill.sacks: {brief: Sacks, instrument: counter, event: mill.filled, tags: [grain]}
  mill.grinding: {brief: In flight, instrument: sum, event: mill.grind, measurement: under_way}
"""
PERMISSIVE = (
    STRICT.replace(", sensitivity: sensitive", "")
    .replace(", attribute: none", "")
    .replace(", attribute: url.full", "")
    .replace(", attribute: url.original", "")
    .replace(", exceptions: class", ", span_name: 'grind {buyer}'")
    .replace("tags: [grain]", "tags: [grain, buyer, recipe, link, user, shift, origin]")
)
# It has one more field, former name, span and metric.
EXTENDED = (
    STRICT.replace("1.0.0", "1.1.0")
    .replace("[grain, buyer", "[grain, 'lot?', buyer")
    .replace("events:", "  lot: {type: int, brief: Lot}\nevents:")
    .replace("spans:", "  mill.bagged: {deprecated: {renamed_to: mill.filled}}\nspans:")
    .replace("metrics:", "  mill.sift: {brief: Sifting, metadata: [buyer]}\nmetrics:")
    + "  mill.siftings: {brief: Siftings, instrument: counter, event: mill.sift}\n"
)


@pytest.fixture(autouse=True)
def worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Work in a directory on the import path that has no catalog and no pyproject.toml."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    forget_catalogs()
    yield
    forget_catalogs()


@cache
def source_of(text: str) -> str:
    return python.render(load_text(text))


def import_module(text: str) -> None:
    exec(source_of(text), {})


def list_file(text: str) -> None:
    Path("mill.yaml").write_text(text)
    entry = 'catalog = "mill.yaml"\npython = "mill_events.py"'
    Path("pyproject.toml").write_text(f"[[tool.heliograph.catalogs]]\n{entry}\n")


def send(value: object) -> bytes:
    """Pickle a value, and continue as a new process that receives it."""
    pickled: bytes = cloudpickle.dumps(value)
    forget_catalogs()
    return pickled


def pickle_of(text: str) -> bytes:
    import_module(text)
    return send(Span("mill.grind"))


def export(collector: FakeCollector, **options: Any) -> Any:
    return exporting(collector, telemetry=heliograph.default(), **options)


def emit() -> None:
    metadata = {"grain": "oat", "lot": 7, "buyer": SECRET, "recipe": SECRET, "link": URL}
    with heliograph.bind(user=SECRET, shift=SECRET, origin=URL, buyer=SECRET):
        heliograph.execute("mill.swept", {})  # it only has the bound fields
        heliograph.execute("mill.filled", {}, metadata)
        with suppress(ValueError), heliograph.span("mill.grind", metadata):
            raise ValueError(SECRET)


def total(collector: FakeCollector, metric: str) -> int:
    return sum(point.value for point in collector.metric(metric).points)


def assert_exported_without_secrets(collector: FakeCollector) -> None:
    assert [span.attributes["mill.grain"] for span in collector.spans] == ["oat"]
    assert collector.log("mill.filled").attributes["mill.grain"] == "oat"
    assert total(collector, "mill.sacks") == 1
    assert SECRET not in repr(collector.batches)


def run_steps(order: str, collector: FakeCollector, **steps: Callable[[], object]) -> None:
    """Run the named steps, of which `configure` starts an export that lasts until the end."""
    with ExitStack() as stack:
        steps["configure"] = lambda: stack.enter_context(export(collector))
        for step in order.split():
            steps[step]()


@pytest.mark.security
@pytest.mark.parametrize("order", ["load configure emit", "configure load emit"])
@pytest.mark.parametrize("source", ["module", "file", "both"])
def test_worker_withholds_the_same_fields_and_has_the_same_metrics(order, source, collector):
    if source != "file":
        import_module(PERMISSIVE if source == "both" else STRICT)
    if source != "module":
        Path("sent.yaml").write_text(STRICT)
        load("sent.yaml")
    pickled = send(Event("mill.filled"))

    run_steps(order, collector, load=lambda: pickle.loads(pickled), emit=emit)

    assert_exported_without_secrets(collector)
    assert collector.span("mill.grind").attributes["url.full"].endswith("token=***")


@pytest.mark.medium
def test_handle_brings_a_catalog_that_was_passed_to_configure(collector):
    with FakeCollector() as other, export(other, catalogs=Catalog([load_text(STRICT)])):
        pickled = send(Span("mill.grind"))
    forget_catalogs()
    with export(collector):
        pickle.loads(pickled)
        emit()

    assert_exported_without_secrets(collector)


@pytest.mark.medium
def test_handle_of_a_built_in_catalog_does_not_bring_it():
    load()

    assert b"brief" not in pickle.dumps(Span("modboss.read"))


def decorated_tasks() -> dict[str, Callable[[], object]]:
    """Return local functions, which cloudpickle sends by value."""
    grind = heliograph.traced("mill.grind", {"grain": "oat", "buyer": SECRET})
    expecting = heliograph.traced("mill.grind", {"grain": "oat"}, expected=KeyError)

    def function():
        pass

    def generator():
        yield

    async def coroutine():
        pass

    async def async_generator():
        yield

    async def consume(items):
        return [item async for item in items]

    generate, wait, stream = grind(generator), grind(coroutine), grind(async_generator)
    return {
        "handle": Span("mill.grind")(function),
        "function": grind(function),
        "expecting": expecting(function),
        "generator": lambda: list(generate()),
        "coroutine": lambda: asyncio.run(wait()),
        "async generator": lambda: asyncio.run(consume(stream())),
    }


@pytest.mark.medium
@pytest.mark.parametrize("kind", list(decorated_tasks()))
def test_decorated_function_brings_the_catalog(kind, collector):
    import_module(f"{STRICT}  mill.runs: {{brief: Runs, instrument: counter, event: mill.grind}}")
    pickled = send(decorated_tasks()[kind])

    with export(collector):
        pickle.loads(pickled)()

    assert len(collector.spans) == total(collector, "mill.runs") == 1
    assert SECRET not in repr(collector.batches)


@pytest.mark.medium
@pytest.mark.parametrize(
    "order",
    [
        "load own configure",
        "load configure own",
        "configure load own",
        "configure load own load",
        "own load configure",
        "configure own load",
    ],
)
def test_pickled_catalog_does_not_displace_the_workers_module(order, collector, caplog):
    pickled = pickle_of(STRICT)

    def work() -> None:
        emit()
        for former_name in "mill.packed", "mill.bagged":
            heliograph.execute(former_name, {}, {"grain": "oat", "lot": 7})
        with heliograph.span("mill.sift"):
            pass

    run_steps(
        f"{order} work",
        collector,
        load=lambda: pickle.loads(pickled),
        own=lambda: import_module(EXTENDED),
        work=work,
    )

    assert [span.name for span in collector.spans] == ["mill.grind", "mill.sift"]
    assert collector.span("mill.grind").attributes["mill.lot"] == 7
    filled = [log for log in collector.logs if log.event_name == "mill.filled"]
    assert [log.attributes["mill.lot"] for log in filled] == [7, 7, 7]
    assert (total(collector, "mill.sacks"), total(collector, "mill.siftings")) == (3, 1)
    assert SECRET not in repr(collector.batches)
    assert not caplog.text
    assert heliograph.list_handlers("mill") == []


@pytest.mark.medium
@pytest.mark.parametrize("own", [STRICT, EXTENDED], ids=["older", "same"])
def test_import_in_the_middle_of_a_task_loses_no_span_or_count(own, collector, caplog):
    pickled = pickle_of(EXTENDED)
    with export(collector), pickle.loads(pickled)(), Span("mill.sift")():
        heliograph.execute("mill.filled", {}, {"grain": "oat"})
        import_module(own)
        heliograph.execute("mill.packed", {}, {"grain": "oat"})
        heliograph.execute("mill.bagged", {}, {"grain": "oat"})

    assert [(span.name, span.attributes) for span in collector.spans] == [
        ("mill.sift", {}),
        ("mill.grind", {}),
    ]
    assert len(collector.logs) == total(collector, "mill.sacks") == 3
    assert not caplog.text


@pytest.mark.medium
def test_definitions_that_a_late_module_cannot_replace_are_logged(collector, caplog):
    pickled = pickle_of(STRICT)
    with export(collector):
        pickle.loads(pickled)
        import_module(STRICT.replace(", tags: [grain]", "").replace("url.original", "url.path"))

    (message,) = caplog.messages
    assert "mill.sacks, origin" in message
    assert "Restart" in message


@pytest.mark.medium
def test_late_module_exports_a_url_that_the_pickled_catalog_did_not_recognize(collector):
    pickled = pickle_of(STRICT.replace(", attribute: url.full", ""))
    with export(collector):
        pickle.loads(pickled)
        import_module(STRICT)
        emit()

    assert collector.span("mill.grind").attributes["url.full"].endswith("token=***")


@pytest.mark.medium
def test_pickled_catalog_stays_if_the_late_module_is_invalid(collector, caplog):
    pickled = pickle_of(STRICT)
    with export(collector):
        pickle.loads(pickled)
        exec(source_of(STRICT).replace('"instrument"', '"gadget"'), {})
        emit()

    assert "regenerate" in caplog.text
    assert_exported_without_secrets(collector)


@pytest.mark.medium
def test_module_that_is_imported_while_the_pickle_is_loading_wins(collector, monkeypatch):
    pickled = pickle_of(STRICT)
    source = source_of(EXTENDED)
    validate = loader._validate

    def import_and_validate(*arguments):
        monkeypatch.setattr(loader, "_validate", validate)
        exec(source, {})  # simulates another thread
        return validate(*arguments)

    with export(collector):
        monkeypatch.setattr(loader, "_validate", import_and_validate)
        pickle.loads(pickled)
        emit()

    assert collector.span("mill.grind").attributes["mill.lot"] == 7
    assert_exported_without_secrets(collector)


@pytest.mark.medium
def test_late_module_is_left_to_the_bridge_that_lists_its_catalog(collector):
    pickled = pickle_of(STRICT)
    with export(collector, service_name="first"):
        pickle.loads(pickled)
        with export(collector, catalogs="mill", service_name="second"):
            import_module(EXTENDED)
            emit()
        emit()

    services = [span.source.resource["service.name"] for span in collector.spans]
    assert services == ["second", "first"]


@pytest.mark.medium
@pytest.mark.parametrize("is_installed", [True, False])
def test_catalog_name_prefers_the_workers_package_to_a_pickle(is_installed):
    pickled = pickle_of(STRICT)
    if is_installed:
        Path("mill").mkdir()
        Path("mill/events.py").write_text(source_of(EXTENDED))
    pickle.loads(pickled)

    assert ("mill.sift" in load("mill").spans) is is_installed


@pytest.mark.medium
@pytest.mark.parametrize("order", ["first second configure", "configure first emit second"])
@pytest.mark.parametrize("stricter", ["first", "second"])
@pytest.mark.parametrize(
    "sources", ["module pickle", "pickle module", "pickle pickle", "file pickle", "module module"]
)
def test_worker_withholds_what_either_version_withholds(order, stricter, sources, collector):
    texts = [STRICT, PERMISSIVE] if stricter == "first" else [PERMISSIVE, STRICT]
    pickles = {text: pickle_of(text) for text in texts}
    first, second = sources.split()
    if first == "file":
        list_file(texts[0])
    receive = {
        "module": import_module,
        "pickle": lambda text: pickle.loads(pickles[text]),
        "file": lambda _text: None,
    }
    output = io.StringIO()
    events = ["mill.filled", "mill.grind.start", "mill.grind.exception"]

    with (
        JsonLines("events.jsonl") as lines,
        heliograph.attach_many("console", events, Console(output)),
        heliograph.attach_many("json", events, lines),
    ):
        run_steps(
            f"{order} secrets",
            collector,
            first=lambda: receive[first](texts[0]),
            second=lambda: receive[second](texts[1]),
            emit=lambda: heliograph.execute("mill.filled", {}, {"grain": "rye"}),
            secrets=emit,
        )

    assert [span.attributes["mill.grain"] for span in collector.spans] == ["oat"]
    assert total(collector, "mill.sacks") == 1 + order.count("emit")
    assert SECRET not in repr(collector.batches)
    # The handlers show the fields that have no attribute.
    shown = output.getvalue() + Path("events.jsonl").read_text()
    for key in "recipe", "shift":
        shown = shown.replace(f"{key}={SECRET}", "").replace(f'"{key}":"{SECRET}"', "")
    assert shown.count("oat") == 6
    assert SECRET not in shown


SHOP = """\
catalog: shop
version: 1.0.0
brief: A shop
fields:
  buyer: {type: string, brief: Kind of buyer, context: local}
events:
  shop.opened: {brief: Opened}
metrics:
  shop.openings: {brief: Openings, instrument: counter, event: shop.opened, tags: [buyer]}
"""


@pytest.mark.medium
@pytest.mark.parametrize(("name", "tags"), [("shop", {"shop.buyer": "baker"}), ("mill", {})])
def test_sensitive_key_only_removes_a_bound_tag_from_its_own_catalog(name, tags, collector):
    pickled = pickle_of(STRICT)
    import_module(SHOP.replace("shop", name))

    with export(collector), heliograph.bind(buyer="baker"):
        pickle.loads(pickled)
        heliograph.execute(f"{name}.opened", {})

    assert [point.attributes for point in collector.metric(f"{name}.openings").points] == [tags]
    assert collector.log(f"{name}.opened").attributes == {}


@pytest.mark.medium
def test_other_version_redacts_a_bound_url_that_no_metric_uses(collector):
    pickled = pickle_of(STRICT)
    import_module(STRICT.replace(", attribute: url.original", ""))
    with export(collector):
        pickle.loads(pickled)
        emit()

    assert collector.span("mill.grind").attributes["mill.origin"].endswith("token=***")


@pytest.mark.medium
def test_url_is_withheld_if_only_the_other_version_knows_its_route(collector):
    route = "  route: {type: string, brief: Route, attribute: http.route}\nevents:"
    pickled = pickle_of(STRICT.replace("events:", route).replace(" link]", " link, route]"))
    import_module(STRICT)
    metadata = {"grain": "oat", "link": "https://a.example/join/abc", "route": "/join/{token}"}
    with export(collector):
        pickle.loads(pickled)
        heliograph.execute("mill.filled", {}, metadata)

    assert collector.log("mill.filled").attributes == {"mill.grain": "oat"}


@pytest.mark.medium
def test_handle_that_a_worker_pickles_again_withholds_what_either_version_does(collector):
    pickled = pickle_of(STRICT)
    import_module(PERMISSIVE)
    forwarded = send(pickle.loads(pickled))

    with export(collector):
        pickle.loads(forwarded)
        emit()

    assert_exported_without_secrets(collector)


@pytest.mark.medium
def test_handle_that_only_the_newer_version_declares_stays_protected_when_pickled_again(collector):
    pickled = pickle_of(EXTENDED)
    import_module(STRICT)
    pickle.loads(pickled)
    forwarded = send(Span("mill.sift"))

    with export(collector), pickle.loads(forwarded)(buyer=SECRET):
        pass

    assert collector.span("mill.sift").attributes == {}


@pytest.mark.medium
@pytest.mark.parametrize("first", ["module", "pickle", "file"])
def test_worker_says_once_that_a_newer_catalog_needs_a_restart(first, collector, caplog):
    older, newer = pickle_of(STRICT), pickle_of(EXTENDED)
    if first == "file":
        list_file(STRICT)
    elif first == "module":
        import_module(STRICT)
    with export(collector):
        for pickled in [older, newer] * 3 if first == "pickle" else [newer, older] * 3:
            pickle.loads(pickled)

    (message,) = caplog.messages
    assert "restart" in message


@pytest.mark.medium
def test_reloaded_module_withholds_its_fields_and_asks_for_a_restart(
    collector, caplog, monkeypatch
):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    Path("mill_events.py").write_text(source_of(PERMISSIVE))
    module = importlib.import_module("mill_events")
    try:
        with export(collector):
            importlib.reload(module)
            assert not caplog.text
            Path("mill_events.py").write_text(source_of(EXTENDED))
            importlib.reload(module)
            importlib.reload(module)
            emit()
    finally:
        del sys.modules["mill_events"]

    assert caplog.text.count("restart") == 1
    assert_exported_without_secrets(collector)


@pytest.mark.medium
def test_load_waits_for_the_metrics_that_another_thread_is_adding(collector, monkeypatch):
    import_module(STRICT)
    pickled = send(Event("mill.filled"))
    add_metrics = CatalogHandlers.add_metrics

    def work():
        pickle.loads(pickled).execute({}, {"grain": "oat", "buyer": SECRET})

    def add_metrics_late(self, document):
        other.start()
        other.join(0.2)  # times out, because the other thread has to wait
        add_metrics(self, document)

    other = threading.Thread(target=work)
    monkeypatch.setattr(CatalogHandlers, "add_metrics", add_metrics_late)
    with export(collector, signals=["metrics"]):
        work()
        other.join(WAIT_TIMEOUT_S)

    assert total(collector, "mill.sacks") == 2


@pytest.mark.medium
@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
def test_fork_waits_for_the_metrics_that_another_thread_is_adding(monkeypatch):
    pickled = pickle_of(STRICT)
    add_metrics = CatalogHandlers.add_metrics
    reader = InMemoryMetricReader()
    provider = MeterProvider([reader], shutdown_on_exit=False)
    adding = threading.Event()
    forked = threading.Event()

    def add_metrics_late(self, document):
        adding.set()
        forked.wait(0.2)  # times out, because the fork has to wait
        add_metrics(self, document)

    def assert_has_metrics():
        heliograph.execute("mill.filled", {}, {"grain": "oat"})
        assert "mill.sacks" in repr(reader.get_metrics_data())

    other = threading.Thread(target=pickle.loads, args=[pickled])
    monkeypatch.setattr(CatalogHandlers, "add_metrics", add_metrics_late)
    with otel.instrument(meter_provider=provider, signals=["metrics"]):
        other.start()
        assert adding.wait(WAIT_TIMEOUT_S)
        exit_code = run_in_child(assert_has_metrics)
        forked.set()
        other.join(WAIT_TIMEOUT_S)

    assert exit_code == 0


@pytest.mark.medium
def test_concurrent_loads_export_each_event_once(collector, frequent_thread_switches):
    import_module(STRICT)
    pickled = send(Event("mill.filled"))

    def work() -> None:
        for _ in range(250):
            pickle.loads(pickled).execute({}, {"grain": "oat", "buyer": SECRET})

    with export(collector, signals=["metrics"]):
        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(WAIT_TIMEOUT_S)

    assert total(collector, "mill.sacks") == 1000


DRIVER = f"""
import pathlib, sys, cloudpickle
from mill_events import GRIND

def task():
    with GRIND(grain="oat", buyer="{SECRET}"):
        pass

pathlib.Path(sys.argv[1]).write_bytes(cloudpickle.dumps(task))
"""
WORKER = """
import pathlib, pickle
from heliograph import otel

otel.configure(exit_timeout=20)
pickle.loads(pathlib.Path("task1").read_bytes())()
"""


@pytest.mark.thorough
def test_task_is_protected_in_another_process_and_its_pickle_is_reproducible(collector, tmp_path):
    Path("mill_events.py").write_text(source_of(STRICT))
    for seed in "1", "2":
        run_script(DRIVER, f"task{seed}", cwd=tmp_path, PYTHONHASHSEED=seed)
    Path("mill_events.py").unlink()

    run_script(WORKER, export_to=collector, cwd=tmp_path)

    assert collector.span("mill.grind").attributes == {"mill.grain": "oat"}
    assert Path("task1").read_bytes() == Path("task2").read_bytes()
