# SPDX-License-Identifier: Apache-2.0
"""The latest release's names, arguments, commands, events, metrics and JSON keys still exist."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.catalog.checks.diff import compare
from heliograph.catalog.loading.loader import load_document
from heliograph.handlers import JsonLines
from tests.released.api_snapshot import (
    check_signature,
    describe_interface,
    find_breaking_changes,
    find_missing_keys,
    format_signature,
    run_json_command,
)
from tests.released.releases import ROOT, Release, find_latest_release


@pytest.fixture
def release() -> Release:
    return find_latest_release()


@pytest.mark.medium
def test_released_interface_has_no_breaking_changes(release: Release) -> None:
    assert list(find_breaking_changes(release.read_json("offered.json"))) == []


@pytest.mark.medium
def test_new_record_has_only_the_modules_of_the_api_reference() -> None:
    modules = describe_interface(ROOT)["modules"]

    assert "execute" in modules["heliograph"]
    assert "configure" in modules["heliograph.otel"]
    assert "heliograph.otel.auto_instrumentation" not in modules


@pytest.mark.medium
def test_changed_catalog_has_a_new_version(tmp_path: Path) -> None:
    latest = find_latest_release().copy_to(tmp_path / "release")
    for path in [*latest.glob("catalogs/*.yaml"), *latest.glob("catalogs/beam/*.yaml")]:
        changes = compare(load_document(path), load_document(ROOT / path.relative_to(latest)))
        assert changes.version_fits, f"{path.name}: write version {changes.suggested_version}"


@pytest.mark.thorough
def test_json_output_keeps_its_released_keys(release: Release, release_dir: Path) -> None:
    for command, released in release.read_json("printed.json").items():
        current = run_json_command(command, release_dir / "examples")
        assert list(find_missing_keys(released, current)) == [], command


def test_each_kind_of_breaking_change_is_detected(release: Release) -> None:
    recorded = release.read_json("offered.json")
    handlers = recorded["modules"]["heliograph.handlers"]
    doctor = recorded["commands"]["heliograph doctor"]
    completion = recorded["commands"]["heliograph completion"]
    events, metrics = recorded["catalogs"]["gateway"].values()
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
        "package": {**recorded["package"], "extras": ["kafka"]},
    }

    assert list(find_breaking_changes(offered)) == [
        "heliograph.handlers.JsonLines is not a subclass of dict",
        "heliograph.handlers.JsonLines is not a subclass of Console",
        "heliograph.handlers.JsonLines.flush is missing",
        "heliograph.handlers.json_line has no argument more",
        "heliograph.handlers.gone: module 'heliograph.handlers' has no attribute 'gone'",
        "heliograph doctor: --wait is missing",
        "heliograph completion: shell rejects tcsh",
        "heliograph inspect: command is missing",
        "gateway.yaml: gateway.gone is missing",
        "gateway.yaml: gateway.alarms has no gateway.tag",
        "the package's extras lack kafka",
    ]


@pytest.mark.parametrize(
    ("old", "new", "problems"),
    [
        ("a, b=...", "a, b=..., *, c=...", []),
        (
            "a, /",
            "b, /",
            [" has no argument a", " needs a new argument b", " takes b where it took a"],
        ),
        ("a, b", "c=..., b=..., *, a=...", []),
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
def test_incompatible_signature_is_detected(old: str, new: str, problems: list[str]) -> None:
    assert list(check_signature(old, new)) == problems


def test_signature_is_formatted_without_default_values() -> None:
    assert format_signature(JsonLines).startswith("path, *, max_line=..., ")
