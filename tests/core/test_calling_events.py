# SPDX-License-Identifier: Apache-2.0
"""Emitting the event of a typed or standalone module by calling its handle."""

from __future__ import annotations

import pickle
from itertools import permutations
from types import ModuleType

import pytest

import heliograph
from heliograph._core import declared_catalogs
from heliograph._tools.generators import python
from heliograph.catalog import Catalog, load_text
from tests.support.exporting import run_script
from tests.support.processes import REPOSITORY
from tests.support.standalone import import_standalone

FAILURE = "telemetry.handler.failure"
ORCHARD = """
catalog: orchard
version: 1.0.0
brief: An orchard
fields:
  weight: {type: float, unit: kg, brief: Weight}
  crates: {type: int, key: count, unit: "{crate}", brief: Crates}
  wage: {type: int, unit: "{cent}", brief: Wage, sensitivity: sensitive}
  row: {type: int, brief: Row}
  grade: {type: string, key: class, brief: Grade}
  picker: {type: string, key: self, brief: Picker}
events:
  orchard.picked:
    brief: Fruit is picked
    measurements: [weight, "crates?", "wage?", "duration?"]
    metadata: [row, "grade?", "picker?"]
  orchard.pruned: {brief: A row is pruned, measurements: [row], metadata: [row]}
  orchard.weighed: {brief: A crate is weighed, measurements: [weight], metadata: [row]}
  orchard.opened: {brief: The orchard opens}
spans:
  orchard.spray: {brief: A row is sprayed}
"""


def import_source(source):
    module = ModuleType("generated")
    exec(compile(source, "generated", "exec", dont_inherit=True), vars(module))
    return module


@pytest.fixture(autouse=True)
def forget_modules():
    """Keep a test's modules from making the same events callable in the next test."""
    yield
    declared_catalogs.declared.clear()


@pytest.fixture(params=["typed", "standalone"])
def orchard(request):
    if request.param == "standalone":
        return import_standalone(ORCHARD)
    return import_source(python.render(load_text(ORCHARD)))


@pytest.fixture
def emitted():
    events = []
    with heliograph.observe(lambda *event: events.append(event), on_failure="raise"):
        yield events


def test_catalog_decides_which_keywords_are_measurements(orchard, emitted):
    orchard.PICKED(row=4, weight=2.5, count=3, wage=900, duration=7)

    measurements = {"weight": 2.5, "count": 3, "wage": 900, "duration": 7}
    assert emitted == [("orchard.picked", measurements, {"row": 4})]


@pytest.mark.parametrize("keys", list(permutations(["weight", "count", "row", "class"])))
def test_fields_keep_the_order_of_the_keywords(orchard, emitted, keys):
    orchard.PICKED(**dict.fromkeys(keys, 1))

    [(_, measurements, metadata)] = emitted
    assert list(measurements) == [key for key in keys if key in {"weight", "count"}]
    assert list(metadata) == [key for key in keys if key in {"row", "class"}]


def test_only_measurement_may_be_omitted(orchard, emitted):
    orchard.PRUNED()

    assert emitted == [("orchard.pruned", {}, {})]


def test_only_measurement_is_separated_from_the_metadata(orchard, emitted):
    orchard.WEIGHED(row=4, weight=2.5)
    orchard.WEIGHED(row=5)

    assert emitted == [
        ("orchard.weighed", {"weight": 2.5}, {"row": 4}),
        ("orchard.weighed", {}, {"row": 5}),
    ]


def test_failing_handler_affects_neither_the_caller_nor_other_handlers(orchard, record, calls):
    failures = []
    with (
        heliograph.attach("failing", orchard.PICKED, lambda *_: 1 / 0),
        heliograph.attach("recording", orchard.PICKED, record),
        heliograph.attach("failures", FAILURE, lambda *event: failures.append(event[2])),
    ):
        orchard.PICKED(weight=2.5, row=4)

    assert [call[:3] for call in calls] == [("orchard.picked", {"weight": 2.5}, {"row": 4})]
    assert [failure["handler_id"] for failure in failures] == ["failing"]


def test_event_without_fields_takes_no_arguments(orchard, emitted):
    orchard.OPENED()

    assert emitted == [("orchard.opened", {}, {})]


def test_undeclared_and_reserved_keywords_are_metadata(orchard, emitted):
    metadata = {"class": "A", "self": "north", "wieght": 2.5}

    orchard.PICKED(**metadata)

    assert emitted == [("orchard.picked", {}, metadata)]


def test_key_that_is_declared_twice_is_in_both_parts(orchard, emitted):
    orchard.PRUNED(row=4)

    assert emitted == [("orchard.pruned", {"row": 4}, {"row": 4})]


def test_mappings_are_merged_with_the_keywords_and_left_unchanged(orchard, emitted):
    fields = {"weight": 2.5, "row": 1}

    orchard.PICKED(fields, {"class": "A"}, row=4)

    assert emitted == [("orchard.picked", {"weight": 2.5}, {"row": 4, "class": "A"})]
    assert fields == {"weight": 2.5, "row": 1}


def test_handler_that_is_attached_later_only_gets_later_calls(orchard, record, calls):
    orchard.PRUNED(row=1)

    with heliograph.attach("h", orchard.PRUNED, record):
        orchard.PRUNED(row=2)

    assert {event: metadata for event, _, metadata, _ in calls}[orchard.PRUNED] == {"row": 2}
    assert len(calls) == 1


def test_event_is_rejected_as_a_decorator_even_without_handlers(orchard):
    with pytest.raises(TypeError, match="not a mapping"):
        orchard.PICKED(print)


def test_reloaded_module_can_add_a_measurement(orchard, emitted):
    newer = ORCHARD.replace("opens}", "opens, measurements: [weight]}").replace("1.0.0", "1.1.0")
    orchard.OPENED()

    import_source(python.render(load_text(newer))).OPENED(weight=1.0)

    assert emitted[-1] == ("orchard.opened", {"weight": 1.0}, {})


def test_reloaded_module_can_add_the_only_measurement_to_the_metadata(orchard, emitted):
    newer = ORCHARD.replace("[weight], metadata: [row]", "[weight], metadata: [row, weight]")
    orchard.WEIGHED(weight=1.0)

    import_source(python.render(load_text(newer.replace("1.0.0", "1.1.0")))).WEIGHED(weight=2.0)

    assert emitted[-1] == ("orchard.weighed", {"weight": 2.0}, {"weight": 2.0})


def test_handle_without_a_module_names_the_fix_even_if_its_catalog_is_loaded():
    Catalog([load_text(ORCHARD.replace("orchard", "vineyard"))]).govern(heliograph.default())

    with pytest.raises(TypeError, match=r"regenerate .* execute\("):
        heliograph.Event("vineyard.picked")(weight=2.5)


@pytest.mark.parametrize("stage", ["start", "stop"])
def test_calling_the_event_of_a_span_points_to_the_callback_recipe(stage):
    module = import_source(python.render(load_text(ORCHARD)))

    for handle in (module.SPRAY, heliograph.Span("vineyard.prune")):
        with pytest.raises(TypeError, match="spans-across-callbacks"):
            getattr(handle, stage)()


def test_plain_event_named_stop_is_not_mistaken_for_the_event_of_a_span():
    with pytest.raises(TypeError, match=r"execute\("):
        heliograph.Event("vineyard.pump.stop")(duration=7)


@pytest.mark.thorough
def test_unpickled_handle_is_callable_without_its_module(tmp_path):
    module = import_source(python.render(load_text(ORCHARD)))
    (tmp_path / "handle").write_bytes(pickle.dumps(module.PICKED))
    script = """
import heliograph, pathlib, pickle

heliograph.observe(print)
pickle.loads(pathlib.Path("handle").read_bytes())(weight=2.5, row=4)
"""

    completed = run_script(script, cwd=tmp_path)

    assert completed.stdout == "orchard.picked {'weight': 2.5} {'row': 4}\n"


def import_released_module(release):
    path = REPOSITORY / "tests" / "released" / release / "examples" / "shop" / "events.py"
    return import_source(path.read_bytes())


def test_typed_module_without_an_embedded_catalog_names_the_fix():
    shop = import_released_module("0.3.0")

    with pytest.raises(TypeError, match="regenerate"):
        shop.ORDER_REFUSED(count=1, refusal="empty")


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_released_module_with_an_embedded_catalog_is_callable(release, emitted):
    import_released_module(release).ORDER_REFUSED(count=1, refusal="empty")

    assert emitted == [("shop.order.refused", {"count": 1}, {"refusal": "empty"})]


@pytest.mark.medium
def test_django_template_shows_a_handle_without_calling_it(orchard, emitted):
    template = pytest.importorskip("django.template")
    span_name = "name" if hasattr(orchard.SPRAY, "name") else "prefix"
    page = template.Engine().from_string(f"{{{{ event.name }}}} {{{{ span.{span_name} }}}}")

    text = page.render(template.Context({"event": orchard.OPENED, "span": orchard.SPRAY}))

    assert text == "orchard.opened orchard.spray"
    assert emitted == []
