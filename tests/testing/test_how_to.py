# SPDX-License-Identifier: Apache-2.0
"""The examples in docs/core/testing.md run and print the output that the page shows."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from heliograph.catalog.new import starter

pytestmark = pytest.mark.telemetry_lenient(reason="emits events of its own making")

GUIDE = Path(__file__).parents[2] / "docs" / "core" / "testing.md"
BLOCKS = re.findall(r"(?ms)^```(\w+)\n(.*?)^```", GUIDE.read_text(encoding="utf-8"))
FILES = {
    block.partition("\n")[0].removeprefix("# "): block
    for language, block in BLOCKS
    if language in {"python", "yaml", "toml"}
}
RUNS = [block.splitlines() for language, block in BLOCKS if language == "console"]
BROKEN = "test_invalid.py"


@pytest.fixture
def reader(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """A project with the page's files, except for the one that fails on purpose."""
    starter.write("shop", pytester.path)
    for name, text in FILES.items():
        if name != BROKEN:
            (pytester.path / name).write_text(text, encoding="utf-8")
    pytester.syspathinsert()
    return pytester


def test_every_file_has_a_name() -> None:
    assert all(re.fullmatch(r"\w+\.(py|yaml|toml)", name) for name in FILES)


def test_every_example_passes_and_conforms(reader: pytest.Pytester) -> None:
    result = reader.runpytest("--telemetry-strict")

    result.assert_outcomes(passed=6)


def test_the_broken_example_is_found_as_it_says(reader: pytest.Pytester) -> None:
    (reader.path / BROKEN).write_text(FILES[BROKEN], encoding="utf-8")
    (shown,) = [run for run in RUNS if run[0] == "$ pytest --telemetry-strict"]

    reader.runpytest("--telemetry-strict").stdout.fnmatch_lines(shown[1:], consecutive=True)


def test_the_coverage_is_what_it_says(reader: pytest.Pytester) -> None:
    (shown,) = [run for run in RUNS if run[0] == "$ pytest --telemetry-coverage"]

    reader.runpytest("--telemetry-coverage").stdout.fnmatch_lines(shown[1:], consecutive=True)


@pytest.mark.medium
def test_a_failed_assertion_says_what_it_says(reader: pytest.Pytester) -> None:
    (shown,) = [block.splitlines() for language, block in BLOCKS if language == "text"]
    (reader.path / "test_shop.py").write_text(
        "import shop\n"
        "def test(telemetry_events):\n"
        "    shop.place('A-17', lines=5)\n"
        "    telemetry_events.assert_event('shop.order.placed', {'lines': 6})\n",
        encoding="utf-8",
    )
    expected = [f"E *{line.replace('{...}', '{*}')}" for line in shown]

    reader.runpytest().stdout.fnmatch_lines(expected, consecutive=True)
