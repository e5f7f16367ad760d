# SPDX-License-Identifier: Apache-2.0
"""What each release offered is still there: names, arguments, commands, events, metrics, JSON."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph.catalog.checks.diff import compare
from heliograph.catalog.loading.loader import load_document
from heliograph.handlers import JsonLines
from tests.released.offered import call, missing, refused
from tests.released.releases import ROOT, document, latest_release

COMMANDS = ("doctor", "completion")


def kept(release: Path, name: str) -> Any:
    return json.loads((release / name).read_text("utf-8"))


@pytest.mark.medium
def test_programs_find_what_they_use(release: Path) -> None:
    assert [*missing(kept(release, "offered.json"))] == []


@pytest.mark.medium
def test_a_catalog_that_has_changed_has_a_new_version() -> None:
    latest = latest_release()
    for path in [*latest.glob("catalogs/*.yaml"), *latest.glob("catalogs/beam/*.yaml")]:
        found = compare(load_document(path), load_document(ROOT / path.relative_to(latest)))
        assert found.version_fits, f"{path.name}: write version {found.suggested_version}"


@pytest.mark.thorough
def test_commands_print_the_same_json(release: Path) -> None:
    for command, before in kept(release, "printed.json").items():
        now = document(command, release / "examples")
        assert [*lacking(before, now)] == [], command


def lacking(before: Any, now: Any, place: str = "") -> Iterator[str]:
    """The keys that objects no longer have; of each list the first entry stands for all."""
    if isinstance(before, dict):
        if not isinstance(now, dict):
            yield f"{place} is no object"
            return
        for key, value in before.items():
            if key in now:
                yield from lacking(value, now[key], f"{place}.{key}")
            else:
                yield f"{place}.{key}"
    elif isinstance(before, list) and before and isinstance(now, list) and now:
        yield from lacking(before[0], now[0], f"{place}[0]")


def test_every_kind_of_loss_is_found(release: Path) -> None:
    whole = kept(release, "offered.json")
    handlers = whole["modules"]["heliograph.handlers"]
    doctor, completion = (whole["commands"][f"heliograph {name}"] for name in COMMANDS)
    events, metrics = whole["catalogs"]["gateway"].values()
    offered = {
        "modules": {
            "heliograph.handlers": {
                "JsonLines": {
                    **handlers["JsonLines"],
                    "bases": ["dict", "Console"],
                    "members": {"close": "self", "flush": "self"},
                },
                "json_line": "event, measurements, metadata, config, *, more",
                "gone": None,
            }
        },
        "commands": {
            "heliograph doctor": {**doctor, "--wait": {"required": False, "choices": None}},
            "heliograph completion": {
                **completion,
                "shell": {"required": True, "choices": ["bash", "tcsh"]},
            },
            "heliograph inspect": {},
        },
        "catalogs": {
            "gateway": {
                "events": {**events, "gateway.gone": []},
                "metrics": {**metrics, "gateway.alarms": ["counter", "gateway.tag"]},
            }
        },
        "package": {**whole["package"], "extras": ["kafka"]},
    }

    assert [*missing(offered)] == [
        "heliograph.handlers.JsonLines is no dict",
        "heliograph.handlers.JsonLines is no Console",
        "heliograph.handlers.JsonLines.flush is gone",
        "heliograph.handlers.json_line has no argument more",
        "heliograph.handlers.gone: module 'heliograph.handlers' has no attribute 'gone'",
        "heliograph doctor: there is no --wait",
        "heliograph completion: shell takes no tcsh",
        "heliograph inspect: there is no such command",
        "gateway.yaml: gateway.gone is gone",
        "gateway.yaml: gateway.alarms has no gateway.tag",
        "the package's extras lack kafka",
    ]


@pytest.mark.parametrize(
    ("before", "now", "found"),
    [
        ("a, b=...", "a, b=..., *, c=...", []),
        (
            "a, /",
            "b, /",
            [" has no argument a", " needs a new argument b", " takes b where it took a"],
        ),
        ("a, /", "*args", []),
        ("*, a", "a", []),
        ("*, a", "**kwargs", []),
        ("a", "**kwargs", [" takes  where it took a"]),
        ("a, b", "b, a", [" takes b, a where it took a, b"]),
        ("a", "*, a", [" takes a only as keyword-only", " takes  where it took a"]),
        ("a=...", "a", [" needs the argument a"]),
        ("*args, **kwargs", "a=...", [" takes no *args", " takes no *kwargs"]),
        ("a", None, [" can't be called"]),
        (None, "a", []),
    ],
)
def test_a_call_that_is_refused_is_found(before: str, now: str, found: list[str]) -> None:
    assert [*refused(before, now)] == found


def test_a_signature_is_written_down() -> None:
    assert call(JsonLines).startswith("path, *, max_line=..., ")
