# SPDX-License-Identifier: Apache-2.0
"""Loading and merging catalogs, selecting events, and attaching handlers."""

from __future__ import annotations

import asyncio
import inspect
import pickle
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import heliograph
from heliograph import HandlerExistsError, Telemetry
from heliograph.catalog import (
    Catalog,
    CatalogError,
    PatternError,
    UnknownCatalogError,
    load,
    load_text,
)

HEAD = "catalog: {}\nversion: 1.0.0\nbrief: A catalog\n"
SHOP = f"""\
{HEAD.format("shop")}
spans:
  shop.sale: {{brief: A sale}}
  shop.trade: {{deprecated: {{renamed_to: shop.sale}}}}
events:
  shop.order.placed: {{brief: Placed}}
  shop.ordre.placed: {{deprecated: {{renamed_to: shop.order.placed}}}}
  shop.order.paid: {{brief: Paid}}
metrics:
  shop.orders: {{brief: Orders, instrument: counter, event: shop.order.placed}}
"""

Seen = list[tuple[str, Mapping[str, Any], Mapping[str, Any], Any]]


@pytest.fixture
def catalog() -> Catalog:
    return Catalog([load_text(SHOP)])


def test_catalog_merges_its_documents_in_order(catalog: Catalog) -> None:
    other = load_text(HEAD.format("other") + "events: {other.e: {brief: E}}")
    both = Catalog([other, *catalog.documents])

    assert [document.name for document in both.documents] == ["other", "shop"]
    assert next(iter(both.events)) == "other.e"
    assert list(both.events)[1:] == list(catalog.events)
    assert list(both.spans) == ["shop.sale", "shop.trade"]
    assert list(both.metrics) == ["shop.orders"]
    assert dict(both.aliases) == {
        "shop.trade.start": "shop.sale.start",
        "shop.trade.stop": "shop.sale.stop",
        "shop.trade.exception": "shop.sale.exception",
        "shop.ordre.placed": "shop.order.placed",
    }


def test_repr_has_the_names_and_the_event_count(catalog: Catalog) -> None:
    assert repr(catalog) == "<catalog of shop: 5 events>"
    assert repr(Catalog([])) == "<catalog of nothing: 0 events>"


@pytest.mark.parametrize(
    ("patterns", "selected"),
    [
        (["shop.order.paid"], ["shop.order.paid"]),
        (["shop.order.*"], ["shop.order.placed", "shop.order.paid"]),
        (["shop.order.paid", "shop.order.*"], ["shop.order.placed", "shop.order.paid"]),
        (["shop.*.stop"], ["shop.sale.stop"]),
        (["shop.sale.**"], ["shop.sale.start", "shop.sale.stop", "shop.sale.exception"]),
        (["shop.ordre.placed"], ["shop.order.placed"]),
        (["shop.trade.stop", "shop.sale.stop"], ["shop.sale.stop"]),
        (["shop.trade.sto*"], ["shop.sale.stop"]),
        (
            ["**"],
            [
                "shop.sale.start",
                "shop.sale.stop",
                "shop.sale.exception",
                "shop.order.placed",
                "shop.order.paid",
            ],
        ),
    ],
)
def test_select_returns_unique_names_in_catalog_order(
    patterns: list[str], selected: list[str], catalog: Catalog
) -> None:
    assert catalog.select(*patterns) == tuple(selected)


@pytest.mark.parametrize(
    ("pattern", "error"),
    [
        (
            "shop.order.payed",
            (
                "no event matches 'shop.order.payed'; did you mean 'shop.order.placed' or "
                "'shop.order.paid'?"
            ),
        ),
        ("shop.ordr.*", "no event matches 'shop.ordr.*'; at 'ordr': did you mean 'order'?"),
        ("store.**", "no event matches 'store.**'; event names start with shop"),
    ],
)
def test_select_rejects_a_pattern_without_matches(
    pattern: str, error: str, catalog: Catalog
) -> None:
    with pytest.raises(PatternError) as caught:
        catalog.select("**", pattern)

    assert str(caught.value) == error
    assert caught.value.pattern == pattern


def test_select_requires_a_pattern(catalog: Catalog) -> None:
    with pytest.raises(ValueError, match=r"at least one pattern is required; use '\*\*' to match"):
        catalog.select()


def test_select_rejects_a_non_string_pattern(catalog: Catalog) -> None:
    with pytest.raises(TypeError, match="pattern 3 is not a string"):
        catalog.select(3)  # type: ignore[arg-type]  # the mistake under test


def test_attach_subscribes_to_every_matching_event(catalog: Catalog, telemetry: Telemetry) -> None:
    seen: Seen = []

    names = catalog.attach(
        "orders",
        ["shop.order.*", "shop.trade.stop"],
        lambda *args: seen.append(args),
        "config",
        on_failure="keep",
        telemetry=telemetry,
    )
    telemetry.execute("shop.order.paid", {"count": 1}, {"a": 2})
    telemetry.execute("shop.sale.stop", {})
    telemetry.execute("shop.sale.start", {})
    telemetry.execute("shop.ordre.placed", {})

    assert names == ("shop.sale.stop", "shop.order.placed", "shop.order.paid")
    assert seen == [
        ("shop.order.paid", {"count": 1}, {"a": 2}, "config"),
        ("shop.sale.stop", {}, {}, "config"),
        ("shop.ordre.placed", {}, {}, "config"),  # under its old name
    ]
    assert {info.on_failure for info in telemetry.list_handlers()} == {"keep"}


def test_attach_takes_a_single_pattern(catalog: Catalog, telemetry: Telemetry) -> None:
    assert catalog.attach("a", "shop.order.paid", print, telemetry=telemetry) == (
        "shop.order.paid",
    )


def test_attach_rejects_a_duplicate_id_and_an_unmatched_pattern(
    catalog: Catalog, telemetry: Telemetry
) -> None:
    catalog.attach("a", "**", print, telemetry=telemetry)

    with pytest.raises(HandlerExistsError):
        catalog.attach("a", "**", print, telemetry=telemetry)
    with pytest.raises(PatternError):
        catalog.attach("b", ["**", "nothing"], print, telemetry=telemetry)
    assert len({info.handler_id for info in telemetry.list_handlers()}) == 1


def test_attach_uses_the_default_dispatcher(catalog: Catalog) -> None:
    catalog.attach("test_catalog", "shop.order.paid", print)
    try:
        assert [info.handler_id for info in heliograph.list_handlers("shop")] == ["test_catalog"]
    finally:
        heliograph.detach("test_catalog")


def test_on_attaches_the_decorated_function(catalog: Catalog, telemetry: Telemetry) -> None:
    seen: Seen = []

    @catalog.on("shop.order.*", telemetry=telemetry)
    def remember(event: str, measurements: Any, metadata: Any, config: Any) -> None:
        seen.append((event, measurements, metadata, config))

    @catalog.on("shop.order.paid", id="mine", config=3, on_failure="keep", telemetry=telemetry)
    def remember_too(event: str, measurements: Any, metadata: Any, config: Any) -> None:
        remember(event, measurements, metadata, config)

    telemetry.execute("shop.order.paid", {})

    assert sorted(seen, key=str) == [
        ("shop.order.paid", {}, {}, 3),
        ("shop.order.paid", {}, {}, None),
    ]
    assert {str(info.handler_id) for info in telemetry.list_handlers()} == {
        f"{__name__}.{remember.__qualname__}",
        "mine",
    }


def test_on_can_be_stacked_with_other_patterns_and_undeclared_names(catalog, telemetry):
    seen = []

    @catalog.on("shop.order.paid", telemetry=telemetry)
    @catalog.on("shop.order.placed", telemetry=telemetry)
    @telemetry.on("depot.opened")
    def remember(event, *_):
        seen.append(event)

    names = ["shop.order.paid", "shop.order.placed", "depot.opened"]
    for name in names:
        telemetry.execute(name)

    assert seen == names


def test_on_raises_when_the_decorator_is_applied(catalog: Catalog, telemetry: Telemetry) -> None:
    with pytest.raises(PatternError):
        catalog.on("nothing", telemetry=telemetry)(print)


def test_on_requires_an_id_for_a_handler_without_a_name(catalog: Catalog) -> None:
    with pytest.raises(TypeError, match="id="):
        catalog.on("shop.**")(partial(print))


def test_stream_yields_snapshots_of_matching_events(catalog: Catalog, telemetry: Telemetry) -> None:
    async def read() -> list[str]:
        with_names = catalog.stream("shop.order.*", capacity=2, name="s", telemetry=telemetry)
        async with with_names as stream:
            for number, name in enumerate(("order.paid", "ordre.placed", "order.placed")):
                telemetry.execute(f"shop.{name}", {"number": number})
            telemetry.execute("shop.sale.start", {})
            stream.close()
            return [str(snapshot.measurements) async for snapshot in stream]

    assert asyncio.run(read()) == ["{'number': 1}", "{'number': 2}"]


def test_duplicate_catalogs_spans_and_events_conflict(tmp_path: Path) -> None:
    first, second = tmp_path / "a.yaml", tmp_path / "b.yaml"
    first.write_text(SHOP)
    second.write_text(SHOP)

    with pytest.raises(CatalogError) as caught:
        load(first, second)

    assert str(caught.value) == (
        f"{second}: catalog 'shop' is already declared in {first}; load one of them, or rename one"
    )

    second.write_text(SHOP.replace("catalog: shop", "catalog: store"))
    with pytest.raises(CatalogError) as caught:
        load(first, second)

    messages = str(caught.value).splitlines()
    assert messages[0] == (
        f"{second}:6:3: span 'shop.sale' is already declared at {first}:6:3 in "
        "spans.shop.sale; remove it from one of the two catalogs"
    )
    assert len(messages) == 2 + 3  # two catalogs may declare one metric


def test_event_conflicts_with_another_catalogs_span(tmp_path: Path) -> None:
    second = tmp_path / "b.yaml"
    (tmp_path / "a.yaml").write_text(SHOP)
    second.write_text(HEAD.format("store") + "events: {shop.sale.stop: {brief: B}}\n")

    with pytest.raises(
        CatalogError, match=r"^[^\n]*event 'shop.sale.stop' is already declared at [^\n]*$"
    ):
        load(tmp_path / "a.yaml", second)


@pytest.mark.medium
def test_load_finds_names_and_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shop.yaml").write_text(SHOP)
    (tmp_path / "no_suffix").write_text(HEAD.format("other"))
    (tmp_path / "third.yml").write_text(HEAD.format("third"))
    monkeypatch.chdir(tmp_path)

    catalog = load("modboss", "shop.yaml", "./no_suffix", Path("third.yml"))

    assert [document.name for document in catalog.documents] == [
        "modboss",
        "shop",
        "other",
        "third",
    ]


@pytest.mark.medium
def test_load_without_names_loads_all_that_are_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # outside of any project
    names = [document.name for document in load().documents]

    assert names[:5] == ["gateway", "heliograph", "hw", "modboss", "partisan"]


@pytest.mark.medium
def test_catalog_listed_twice_is_loaded_once(tmp_path: Path) -> None:
    path = tmp_path / "shop.yaml"
    path.write_text(SHOP)
    indirect_path = tmp_path / ".." / tmp_path.name / "shop.yaml"

    assert len(load(path, str(path), indirect_path, "modboss", "modboss").documents) == 2


@pytest.mark.medium
def test_load_suggests_a_name_for_an_unknown_catalog() -> None:
    with pytest.raises(UnknownCatalogError) as caught:
        load("modbos", "xyz")

    first, second = str(caught.value).splitlines()
    assert first == "no catalog 'modbos' is installed; did you mean 'modboss'?"
    assert second.startswith(
        "no catalog 'xyz' is installed; installed catalogs: gateway, heliograph, "
    )
    assert second.endswith("; a path must end in .yaml or contain a slash")


@pytest.mark.medium
def test_load_suggests_the_missing_file_extension(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "shop.yaml").write_text("catalog: shop\n")
    monkeypatch.chdir(tmp_path)

    with pytest.raises(UnknownCatalogError, match=r"to load the file, use shop\.yaml$"):
        load("shop")
    with pytest.raises(UnknownCatalogError, match="installed catalogs:"):
        load("x" * 300)


@pytest.mark.medium
def test_errors_of_all_files_are_reported(tmp_path: Path) -> None:
    path = tmp_path / "a.yaml"
    path.write_text("catalog: a\n")

    with pytest.raises(CatalogError) as caught:
        load(path, tmp_path / "missing.yaml", "modbos")

    assert [fault.message for fault in caught.value.faults] == [
        "no catalog 'modbos' is installed",
        "missing 'version'",
        "missing 'brief'",
        "cannot be read: No such file or directory",
    ]
    assert not isinstance(caught.value, UnknownCatalogError)


@pytest.mark.parametrize(
    ("method", "core_method"),
    [(Catalog.attach, Telemetry.attach_many), (Catalog.on, Telemetry.on)],
    ids=["attach", "on"],
)
def test_signature_matches_the_dispatchers(method: Any, core_method: Any) -> None:
    def describe(function: Any) -> list[tuple[str, object, object]]:
        return [
            (name.replace("patterns", "events"), parameter.kind, parameter.default)
            for name, parameter in inspect.signature(function).parameters.items()
            if name != "telemetry"
        ]

    assert describe(method) == describe(core_method)


def test_replace_swaps_the_handler_with_the_same_id(catalog: Catalog, telemetry: Telemetry) -> None:
    calls: list[str] = []
    options: dict[str, Any] = {"replace": True, "telemetry": telemetry}
    for run in "first", "second":
        catalog.attach("a", "shop.order.paid", lambda *args: calls.append(args[3]), run, **options)
        catalog.on("shop.order.paid", config=run, **options)(lambda *args: calls.append(args[3]))

    telemetry.execute("shop.order.paid", {})

    assert calls == ["second", "second"]


def test_on_without_parentheses_is_rejected(catalog: Catalog) -> None:
    with pytest.raises(TypeError, match="@on"):
        catalog.on(print)


@pytest.mark.medium
def test_attach_returns_a_tuple_that_detaches_as_a_context_manager(telemetry: Telemetry) -> None:
    with load("modboss").attach("reads", "modboss.read.stop", print, telemetry=telemetry) as names:
        assert len(telemetry.list_handlers()) == 1

    assert telemetry.list_handlers() == []
    assert names == pickle.loads(pickle.dumps(names)) == ("modboss.read.stop",)
