# SPDX-License-Identifier: Apache-2.0
"""The latest release's documented interface still exists, except for the breaks in `breaks.txt`."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph._tools.checks.diff import compare
from heliograph.catalog._loading.loader import load_document
from heliograph.handlers import JsonLines
from tests.released.api_snapshot import (
    check_signature,
    describe_interface,
    find_breaking_changes,
    find_missing_keys,
    format_signature,
    run_json_command,
)
from tests.released.releases import RECORDS_DIR, ROOT, Release, find_latest_release

JSON_MARKER = " --json: "


@pytest.fixture
def release() -> Release:
    return find_latest_release()


def read_deliberate_breaks() -> set[str]:
    lines = (RECORDS_DIR / "breaks.txt").read_text("utf-8").splitlines()
    return {line for line in lines if line and not line.startswith("#")}


@pytest.mark.medium
def test_released_interface_has_only_the_listed_breaks(release: Release) -> None:
    listed = {line for line in read_deliberate_breaks() if JSON_MARKER not in line}

    assert set(find_breaking_changes(release.read_json("offered.json"))) == listed


@pytest.mark.medium
def test_new_record_has_only_documented_names() -> None:
    modules = describe_interface(ROOT)["modules"]

    assert "execute" in modules["heliograph"]
    assert "configure" in modules["heliograph.otel"]
    assert "heliograph.otel._auto_instrumentation" not in modules
    assert "Atom" in modules["heliograph.partisan"]  # only the guides import it from there
    assert "padded" not in modules["heliograph.partisan"]["RemoteRef"]["members"]
    assert "call" in modules["heliograph.partisan"]["BlockingNode"]["members"]
    assert "origin" not in modules["heliograph.modboss"]["read"]


@pytest.mark.medium
def test_changed_catalog_has_a_new_version(tmp_path: Path) -> None:
    latest = find_latest_release().copy_to(tmp_path / "release")
    for path in [*latest.glob("catalogs/*.yaml"), *latest.glob("catalogs/beam/*.yaml")]:
        changes = compare(load_document(path), load_document(ROOT / path.relative_to(latest)))
        assert changes.version_fits, f"{path.name}: write version {changes.suggested_version}"


@pytest.mark.thorough
def test_json_output_lacks_only_the_listed_keys(release: Release, release_dir: Path) -> None:
    missing = set()
    for command, released in release.read_json("printed.json").items():
        current = run_json_command(command, release_dir / "examples")
        missing |= {f"{command}{JSON_MARKER}{key}" for key in find_missing_keys(released, current)}

    assert missing == {line for line in read_deliberate_breaks() if JSON_MARKER in line}


@pytest.mark.medium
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
                    "bases": ["builtins:dict", "heliograph.handlers:Console"],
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
        "heliograph.handlers.JsonLines is not a subclass of builtins:dict",
        "heliograph.handlers.JsonLines is not a subclass of heliograph.handlers:Console",
        "heliograph.handlers.JsonLines.flush is missing",
        "heliograph.handlers.json_line has no argument more",
        "heliograph.handlers.gone is missing",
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
