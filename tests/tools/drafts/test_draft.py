# SPDX-License-Identifier: Apache-2.0
"""Drafting catalogs from an application's events."""

from __future__ import annotations

import enum
import random
from contextlib import suppress
from datetime import date
from decimal import Decimal
from fractions import Fraction
from numbers import Integral
from types import SimpleNamespace
from uuid import UUID

import pytest

from heliograph import Error, Ok, Telemetry
from heliograph._tools.checks.lint import lint
from heliograph._tools.drafts import draft
from heliograph._tools.drafts.draft import Draft
from heliograph.catalog import Catalog
from heliograph.catalog._loading.loader import load_document, load_text

COMMON = """
catalog: common
version: 1.0.0
brief: Fields of all services
fields:
  order: {type: string, brief: Order, key: order_id}
  lines: {type: string, brief: Lines as a text}
  patient: {type: string, brief: Patient, sensitivity: sensitive}
  salary: {type: number, brief: Salary, sensitivity: sensitive}
"""


def test_matching_shared_fields_are_imported(tmp_path):
    (tmp_path / "common.yaml").write_text(COMMON)
    telemetry = Telemetry()
    recorder = Draft(shared={"common.yaml": load_document(tmp_path / "common.yaml")})
    with telemetry.observe(recorder.record, on_failure="raise"):
        telemetry.execute("shop.sent", {"lines": 3}, {"order_id": "A-17", "way": "post"})

    document = load_text(recorder.catalogs()["shop"], beside=tmp_path / "shop.yaml")

    event = document.events["shop.sent"]
    assert [use.field.attribute for use in event.metadata] == ["common.order_id", "shop.way"]
    # The shared field of that name is a string.
    assert [use.field.name for use in event.measurements] == ["lines2"]


def test_only_one_of_two_catalogs_with_the_same_field_names_is_imported():
    other = COMMON.replace("catalog: common", "catalog: other").replace("order_id", "way")
    telemetry = Telemetry()
    recorder = Draft(shared={"common": load_text(COMMON), "other": load_text(other)})
    with telemetry.observe(recorder.record, on_failure="raise"):
        telemetry.execute("shop.sent", {}, {"order_id": "A-17", "way": "post"})

    text = recorder.catalogs()["shop"]

    assert "  from: common\n  way:\n" in text


def test_at_most_ten_invalid_event_names_are_recorded():
    recorder = Draft()
    for number in range(12):
        recorder.record(f"Shop sent {number}", {}, {})

    assert len(recorder.invalid_names) == 10


class Method(enum.StrEnum):
    CARD = "card"


def drafted(emit, name="shop", known=()):
    """Draft the only catalog for the events of `emit`, and check that it has no lint errors."""
    telemetry, recorder = Telemetry(), Draft(known)
    with telemetry.observe(recorder.record, on_failure="raise"):
        emit(telemetry)
    [(drafted_name, text)] = recorder.catalogs().items()
    assert drafted_name == name
    document = load_text(text)
    assert [finding for finding in lint(document) if finding.level == "error"] == []
    return document


def field(*values, key="x", measured=False):
    """Return the field that is drafted for a key, after emitting one event per value."""

    def emit(telemetry):
        for value in values:
            payload = {key: value}
            telemetry.execute("shop.a", payload if measured else {}, {} if measured else payload)

    return drafted(emit).fields.get(key)


@pytest.mark.medium
def test_observed_events_and_spans_are_declared():
    def emit(telemetry):
        for number in range(2):
            with telemetry.span("shop.checkout", {"order_id": f"A-{number}"}) as span:
                span.measurements["lines"] = 3
                span.metadata["result"] = Ok(1) if number else Error("empty")
            telemetry.execute("shop.sold", {"lines": 1, "duration": 5}, {"n": 1} if number else {})

    shop = drafted(emit)

    span, sold = shop.spans["shop.checkout"], shop.events["shop.sold"]
    assert next((use.key, use.required) for use in span.start.metadata) == ("order_id", True)
    assert {"lines", "duration"} <= {use.key for use in span.stop.measurements}
    assert "result" in {use.key for use in span.stop.metadata}
    assert [use.key for use in sold.measurements] == ["lines", "duration"]
    assert [(use.key, use.required) for use in sold.metadata] == [("n", False)]
    metric = shop.metrics["shop.checkout.duration"]
    assert (metric.instrument, metric.unit, metric.events) == (
        "histogram",
        "s",
        ("shop.checkout.stop", "shop.checkout.exception"),
    )


def test_failed_span_declares_its_measurements():
    def emit(telemetry):
        with suppress(ValueError), telemetry.span("shop.checkout") as span:
            span.measurements["lines"] = 3
            raise ValueError

    shop = drafted(emit)

    assert list(shop.fields) == ["lines"]
    assert "lines" in {use.key for use in shop.spans["shop.checkout"].stop.measurements}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("values", "kind"),
    [
        ([1, 2], "int"),
        ([1, 2.5], "float"),
        (["a"], "string"),
        ([True], "bool"),
        ([b"a"], "bytes"),
        ([Ok(1), Error("a")], "result"),
        ([ValueError("a")], "exception"),
        ([{"a": 1}], "map"),
        ([[1], [], (2.5,)], "float[]"),
        ([[[1]]], "any"),
        ([[]], "any"),
        ([date(2026, 1, 1)], "any"),
        ([1, "a"], "any"),
        ([None], "any"),
    ],
)
def test_field_type_is_inferred_from_the_values(values, kind):
    assert field(*values).type == kind


@pytest.mark.medium
@pytest.mark.parametrize(
    ("key", "values", "examples"),
    [
        ("method", [Method.CARD, "cash"] * 3, ("card", "cash")),
        ("method", ["card", "cash"], ()),  # too few observations
        ("method", ["a", "b", "c", "Ada"] * 9, ()),
        ("method", ["a" * 200] * 9, ()),
        ("user", ["ada"] * 9, ()),
        ("pin", [4711] * 9, ()),
        ("port", [float("nan")] * 9, ()),
    ],
)
def test_only_repeated_plain_words_become_examples(key, values, examples):
    spec = field(*values, key=key)

    assert (spec.examples, spec.high_cardinality) == (examples, False)


def test_measurements_have_no_examples():
    assert field(5321.17, measured=True).examples == ()


@pytest.mark.medium
def test_unique_strings_and_ids_have_high_cardinality_and_no_examples():
    for spec in (field(*map(str, range(200))), field("a", "a", "a", key="id")):
        assert spec.high_cardinality
        assert spec.examples == ()


@pytest.mark.medium
def test_key_that_names_a_secret_is_sensitive():
    assert field("hunter2", key="password").sensitive
    assert not field(300, key="tokens", measured=True).sensitive


@pytest.mark.medium
def test_statistic_or_flag_is_not_sensitive_despite_its_key():
    assert not field(0.5, key="token_rate", measured=True).sensitive
    assert not field(True, key="has_password").sensitive
    assert field(123456, key="otp").sensitive
    assert field(4111111111111111.0, key="card_number").sensitive


@pytest.mark.medium
def test_conflicting_keys_get_unique_field_names():
    def emit(telemetry):
        with telemetry.span("shop.checkout", {"reason": "new", "kind": "a"}):
            pass
        telemetry.execute("shop.a", {"count": 1, "size_": 1}, {"count": "one", "duration": "long"})

    shop = drafted(emit)

    assert {name: (spec.key, spec.attribute) for name, spec in shop.fields.items()} == {
        "shop_reason": ("reason", "shop.reason"),
        "shop_kind": ("kind", "shop.kind"),
        "count": ("count", "shop.count"),
        "size_": ("size_", "shop.size"),
        "count2": ("count", "shop.count2"),
        "shop_duration": ("duration", "shop.duration"),
    }


def test_span_measurements_are_only_declared_on_stop():
    def emit(telemetry):
        with telemetry.span("shop.checkout", {"lines": "all"}) as span:
            span.measurements["lines"] = 3
        context = {"telemetry_span_context": 1}
        telemetry.execute("shop.checkout.start", {"early": 1}, context)

    checkout = drafted(emit).spans["shop.checkout"]

    assert next(use.field.name for use in checkout.start.metadata) == "lines"
    assert next(use.field.name for use in checkout.stop.measurements) == "lines2"
    assert "early" not in {use.key for use in checkout.start.measurements}


def test_reserved_namespace_gets_a_prefix():
    def emit(telemetry):
        with telemetry.span("http.call_"):
            pass

    assert list(drafted(emit, "my_http").metrics) == ["my_http.call.duration"]


def test_undeclarable_items_are_reported():
    recorder = Draft()
    recorder.record("shop.a", {"size": "large"}, {"orderId": 1})
    recorder.record("Shop.a", {}, {})

    (text,) = recorder.catalogs().values()

    assert "# Omitted from the measurements: 'size'; emit it as metadata." in text
    assert "# Omitted from the metadata: 'orderId'; keys may only contain a-z, 0-9 and _" in text
    assert load_text(text).events["shop.a"].measurements == ()


def test_declared_events_are_omitted():
    def emit(telemetry):
        telemetry.execute("shop.a", {})
        telemetry.execute("shop.b", {})

    assert list(drafted(emit, known=["shop.a"]).events) == ["shop.b"]
    recorder = Draft()
    recorder.record("shop.a", {}, {})
    assert recorder.catalogs(declared=["shop.a"]) == {}


def test_events_and_keys_beyond_the_limits_are_dropped(monkeypatch):
    monkeypatch.setattr(draft, "_MAX_EVENTS", 1)
    monkeypatch.setattr(draft, "_MAX_ITEMS", 2)

    def emit(telemetry):
        for name in ("shop.a", "shop.b", "shop.a"):
            telemetry.execute(name, {}, {"a": 1, "b": 2, "c": 3})

    shop = drafted(emit)

    assert (list(shop.events), list(shop.fields)) == (["shop.a"], ["a", "b"])


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(20))
def test_unusual_names_and_values_produce_a_valid_catalog(seed):
    rng, recorder, telemetry = random.Random(seed), Draft(), Telemetry()
    keys = ["kind", "reason", "duration", "x", "x_", "x2", "shop_kind", "token", "Big", "order_id"]
    values = [
        1,
        2.5,
        10**400,
        float("inf"),
        "a\nb: c",
        "null",
        "\ud800",
        None,
        [1],
        Ok(1),
        OSError(),
    ]

    def random_payload(values):
        return {rng.choice(keys): rng.choice(values) for _ in range(3)}

    with telemetry.observe(recorder.record, on_failure="raise"):
        for _ in range(12):
            parts = rng.choices(["a", "a_b", "b", "b_", "start", "stop"], k=rng.randrange(3))
            name = ".".join([rng.choice(["shop", "http"]), *parts])
            telemetry.execute(name, random_payload(values), random_payload(values))
            with telemetry.span(name, random_payload(values)) as span:
                span.measurements.update(random_payload(values[:3]))
                span.metadata.update(random_payload(values))

    for text in recorder.catalogs().values():
        assert [finding for finding in lint(load_text(text)) if finding.level == "error"] == []


@pytest.mark.parametrize("measured", [False, True])
def test_decimal_is_declared_as_float(measured):
    assert field(Decimal("9.90"), Decimal(3), key="price", measured=measured).type == "float"


@pytest.mark.medium
@pytest.mark.parametrize(
    "value",
    [
        "sent password=hunter2",
        "https://ada:hunter2@shop.test",
        {"token": 1},
        ["token=1"],
        SimpleNamespace(password="hunter2"),
    ],
)
def test_field_whose_value_contains_a_secret_is_sensitive(value):
    assert field(value, value).sensitive
    assert not field("sent").sensitive


def test_fields_of_the_selected_types_are_sensitive():
    telemetry, recorder = Telemetry(), Draft(sensitive={"map"})
    with telemetry.observe(recorder.record):
        telemetry.execute("shop.a", {}, {"request": {"cookie": "x"}, "till": 3})

    fields = load_text(recorder.catalogs()["shop"]).fields
    assert {name: spec.sensitive for name, spec in fields.items()} == {
        "request": True,
        "till": False,
    }


def test_duration_metric_names_the_span():
    telemetry, recorder = Telemetry(), Draft()
    with telemetry.observe(recorder.record, on_failure="raise"), telemetry.span("shop.checkout"):
        pass

    assert "event: shop.checkout\n" in recorder.catalogs()["shop"]


@pytest.mark.medium
def test_duration_metric_is_not_confused_by_an_event_with_the_name_of_the_span():
    def emit(telemetry):
        with telemetry.span("shop.checkout"):
            telemetry.execute("shop.checkout", {})

    metric = drafted(emit).metrics["shop.checkout.duration"]

    assert metric.events == ("shop.checkout.stop", "shop.checkout.exception")


def draft_with_common(tmp_path, metadata):
    """Draft `shop.sent` with the shared catalog `COMMON`, and return its fields by key."""
    (tmp_path / "common.yaml").write_text(COMMON)
    recorder = Draft(shared={"common.yaml": load_document(tmp_path / "common.yaml")})
    recorder.record("shop.sent", {}, metadata)
    document = load_text(recorder.catalogs()["shop"], beside=tmp_path / "shop.yaml")
    return {use.key: use.field for use in document.events["shop.sent"].metadata}


def test_secret_value_is_not_declared_with_a_public_shared_field(tmp_path):
    fields = draft_with_common(tmp_path, {"order_id": "postgres://shop:hunter2@localhost/shop"})

    assert fields["order_id"].sensitive


def test_key_called_from_does_not_replace_the_import(tmp_path):
    fields = draft_with_common(tmp_path, {"order_id": "A-17", "from": "depot"})

    assert fields["order_id"].catalog == "common"
    assert fields["from"].attribute == "shop.from"


@pytest.mark.parametrize("value", [None, UUID(int=1), 17, {"name": "Ada"}])
@pytest.mark.parametrize("key", ["patient", "salary"])
def test_shared_sensitive_key_stays_sensitive_with_any_type(tmp_path, key, value):
    assert draft_with_common(tmp_path, {key: value})[key].sensitive


@pytest.mark.parametrize("value", [None, UUID(int=1)])
def test_shared_field_keeps_the_name_that_it_has_without_a_catalog(tmp_path, value):
    fields = draft_with_common(tmp_path, {"order_id": value})

    assert fields["order_id"].attribute == "common.order_id"


@pytest.mark.parametrize("value", [SimpleNamespace(name="Ada"), {"a": 1}, ["Ada"], b"raw", None])
def test_value_that_is_not_a_scalar_is_not_exported(value):
    assert field(value).attribute is None


def test_value_with_a_standard_string_form_is_exported():
    assert field(UUID(int=1)).attribute == "shop.x"


def test_additions_reuse_the_name_and_fields_of_an_installed_catalog():
    existing = load_text("""
        catalog: modboss
        version: 1.0.0
        brief: An installed catalog
        fields:
          customer: {type: string, brief: Customer, sensitivity: sensitive}
          pin: {type: string, brief: PIN, sensitivity: sensitive}
          order: {type: string, brief: Order, key: order_id, attribute: modboss.order.id}
        events: {modboss.sold: {brief: Sold, metadata: [customer, pin, order]}}
    """)
    recorder = Draft()
    recorder.record("modboss.refunded", {}, {"customer": "Ada", "pin": 4711, "order_id": "A-17"})

    additions = load_text(recorder.catalogs(existing=[load_text(COMMON), existing])["modboss"])

    assert additions.fields["customer"] == existing.fields["customer"]
    assert additions.fields["order"] == existing.fields["order"]
    assert additions.fields["pin2"].sensitive


def draft_additions(declaration, value, part="metadata"):
    """Return the existing field for the key `x`, and the field that a draft of additions uses."""
    existing = load_text(f"""
        catalog: shop
        version: 1.0.0
        brief: A shop
        fields: {{x: {{brief: X, {declaration}}}}}
        events: {{shop.sold: {{brief: Sold, {part}: [x]}}}}
    """)
    recorder = Draft()
    recorder.record("shop.refunded", **{"measurements": {}, "metadata": {}, part: {"x": value}})
    [drafted] = load_text(recorder.catalogs(existing=[existing])["shop"]).fields.values()
    return existing.fields["x"], drafted


@pytest.mark.parametrize(
    ("declaration", "value", "part"),
    [
        ("type: number", 3, "measurements"),
        ("type: number", 1.5, "measurements"),
        ("type: float", 3, "metadata"),
        ("type: any, attribute: none", "card", "metadata"),
        ("type: string, context: local, sensitivity: sensitive", "Ada", "metadata"),
        ("type: string, values: [card, cash]", "card", "metadata"),
    ],
)
def test_additions_repeat_a_field_that_accepts_the_value(declaration, value, part):
    existing, drafted = draft_additions(declaration, value, part)

    assert drafted == existing


def test_additions_do_not_export_the_key_of_a_field_without_an_attribute():
    _, drafted = draft_additions("type: string, attribute: none", 3)

    assert (drafted.type, drafted.attribute) == ("int", None)


@Integral.register
class Int64:
    """An integer that is not an `int`, like NumPy's."""

    def __int__(self):
        return 3


@pytest.mark.parametrize(
    ("measurements", "metadata"),
    [
        pytest.param({}, {"duration": 30}, id="metadata called duration"),
        pytest.param({"kind": 1}, {}, id="measurement called kind"),
        pytest.param({"items": Int64(), "share": Fraction(1, 3)}, {"row": Int64()}, id="numbers"),
    ],
)
@pytest.mark.parametrize("fails", [False, True])
def test_span_conforms_to_its_draft(measurements, metadata, fails):
    def emit(telemetry):
        with suppress(TimeoutError), telemetry.span("shop.ban", dict(metadata)) as span:
            span.measurements.update(measurements)
            if fails:
                raise TimeoutError

    catalog = Catalog([drafted(emit)])
    telemetry = Telemetry()
    violations = []
    with telemetry.observe(lambda *event: violations.extend(catalog.check(*event))):
        emit(telemetry)

    assert violations == []


def test_draft_exports_frames_and_notes_that_they_include_source_lines():
    telemetry, recorder = Telemetry(), Draft()
    with telemetry.observe(recorder.record, on_failure="raise"), telemetry.span("shop.checkout"):
        pass

    text = recorder.catalogs()["shop"]

    exception = load_text(text).events["shop.checkout.exception"]
    assert exception.class_only
    assert exception.keeps_frames
    assert any(line.startswith("#") and "source lines" in line for line in text.splitlines())
