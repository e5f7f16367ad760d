# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import heliograph.catalog
from tests.support.cli import RunCli


def test_piped_output_is_tab_separated(run_cli: RunCli) -> None:
    result = run_cli("catalog", "list", "shop.yaml")

    assert result.stdout.splitlines() == [
        "shop.order.placed\tpoint\tAn order came in",
        "shop.order.made\tpoint\tOld name of shop.order.placed",
        "shop.payment.start\tstart\tAn order is paid: start",
        "shop.payment.stop\tstop\tAn order is paid: stop",
        "shop.payment.exception\texception\tAn order is paid: exception",
    ]
    assert result.stderr == ""


def test_terminal_output_has_a_header_and_summary(
    run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "120")

    result = run_cli("catalog", "list", "shop.yaml")

    assert "Event" in result.stdout
    assert "shop.order.placed" in result.stdout
    assert result.stderr == "5 events in shop 1.0.0\n"


def test_deprecated_event_is_marked(run_cli: RunCli, workdir: Path) -> None:
    (workdir / "old.yaml").write_text(
        "{catalog: old, version: 1.0.0, brief: O,"
        " events: {old.x: {brief: Rare, deprecated: {note: Gone}}}}"
    )

    assert run_cli("catalog", "list", "old.yaml").stdout == "old.x\tpoint\tRare (deprecated)\n"


@pytest.mark.medium
def test_every_installed_event_is_listed_by_its_full_name(run_cli_json: Callable[..., Any]) -> None:
    document = run_cli_json("catalog", "list")

    names = [event["name"] for event in document["events"]]
    assert names == list(heliograph.catalog.load().events)
    assert {"modboss.read.stop", "partisan.socket.open", "telemetry.handler.failure"} <= {*names}
    assert [catalog["name"] for catalog in document["catalogs"]] == [
        "gateway",
        "heliograph",
        "hw",
        "modboss",
        "partisan",
    ]


def test_json_output_has_all_event_properties(run_cli_json: Callable[..., Any]) -> None:
    document = run_cli_json("catalog", "list", "shop.yaml")

    events = {event["name"]: event for event in document["events"]}
    assert document["command"] == "catalog list"
    assert events["shop.order.placed"] == {
        "name": "shop.order.placed",
        "catalog": "shop",
        "kind": "point",
        "span": None,
        "brief": "An order came in",
        "measurements": [
            {
                "key": "items",
                "type": "int",
                "unit": "{item}",
                "required": True,
                "brief": "Items ordered",
                "attribute": "shop.items",
                "cardinality": "low",
                "sensitivity": "public",
                "context": None,
                "values": [],
                "examples": [],
                "stability": "development",
                "deprecated": None,
                "note": None,
            }
        ],
        "metadata": [
            {
                "key": "order",
                "type": "string",
                "unit": None,
                "required": True,
                "brief": "Order",
                "attribute": "shop.order.id",
                "cardinality": "low",
                "sensitivity": "public",
                "context": None,
                "values": [],
                "examples": ["A1"],
                "stability": "development",
                "deprecated": None,
                "note": None,
            }
        ],
        "severity": "info",
        "log": True,
        "stability": "development",
        "deprecated": None,
        "note": None,
    }
    assert events["shop.order.made"]["deprecated"] == {
        "renamed_to": "shop.order.placed",
        "note": None,
    }
    assert events["shop.payment.stop"]["span"] == "shop.payment"
    assert document["catalogs"] == [
        {
            "name": "shop",
            "version": "1.0.0",
            "brief": "A shop",
            "file": "shop.yaml",
            "stability": "development",
            "schema_url": None,
        }
    ]


@pytest.mark.medium
def test_project_catalogs_are_listed_by_default(
    run_cli_json: Callable[..., Any], workdir: Path
) -> None:
    (workdir / "pyproject.toml").write_text(
        '[[tool.heliograph.catalogs]]\ncatalog = "shop.yaml"\n', encoding="utf-8"
    )

    document = run_cli_json("catalog", "list")

    names = [catalog["name"] for catalog in document["catalogs"]]
    assert names == ["shop", "gateway", "heliograph", "hw", "modboss", "partisan"]


@pytest.mark.medium
def test_project_catalog_overrides_an_installed_one(
    run_cli_json: Callable[..., Any], workdir: Path
) -> None:
    (workdir / "modboss.yaml").write_text("{catalog: modboss, version: 9.0.0, brief: Mine}")
    (workdir / "pyproject.toml").write_text(
        '[[tool.heliograph.catalogs]]\ncatalog = "modboss.yaml"\n', encoding="utf-8"
    )

    document = run_cli_json("catalog", "list")

    versions = {catalog["name"]: catalog["version"] for catalog in document["catalogs"]}
    assert versions["modboss"] == "9.0.0"


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["nowhere.yaml"], 4, "No such file or directory: nowhere.yaml"),
        (["shpo"], 3, "no catalog 'shpo' is installed"),
        (["broken.yaml"], 3, "broken.yaml:1:1"),
    ],
)
def test_missing_catalog_is_an_error(
    run_cli: RunCli, workdir: Path, arguments: list[str], code: int, message: str
) -> None:
    (workdir / "broken.yaml").write_text("[]")

    result = run_cli("catalog", "list", *arguments)

    assert result.exit_code == code
    assert message in result.stderr
    assert result.stdout == ""
