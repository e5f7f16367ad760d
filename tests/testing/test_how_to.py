# SPDX-License-Identifier: Apache-2.0
"""The examples in docs/core/testing.md run and print the output that the page shows."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from heliograph._tools.drafts import starter
from heliograph._tools.generators import python
from heliograph.catalog import load_document

pytestmark = pytest.mark.telemetry_lenient(reason="emits undeclared events")

GUIDE = Path(__file__).parents[2] / "docs" / "core" / "testing.md"
BLOCKS = re.findall(r"(?ms)^```(\w+)\n(.*?)^```", GUIDE.read_text(encoding="utf-8"))
FILES = {
    block.partition("\n")[0].removeprefix("# "): block
    for language, block in BLOCKS
    if language in {"python", "yaml", "toml"}
}
RUNS = [block.splitlines() for language, block in BLOCKS if language == "console"]
INVALID_EXAMPLE = "test_invalid.py"


@pytest.fixture
def project(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """A project with the page's files, except for the one that fails on purpose."""
    starter.write("shop", pytester.path)
    module = python.render(load_document(pytester.path / "shop.yaml"))
    (pytester.path / "shop_events.py").write_text(module, encoding="utf-8")
    for name, text in FILES.items():
        if name != INVALID_EXAMPLE:
            (pytester.path / name).write_text(text, encoding="utf-8")
    pytester.syspathinsert()
    return pytester


def test_every_example_starts_with_its_file_name() -> None:
    assert all(re.fullmatch(r"\w+\.(py|yaml|toml)", name) for name in FILES)


def test_every_example_passes_and_conforms(project: pytest.Pytester) -> None:
    result = project.runpytest("--telemetry-strict")

    result.assert_outcomes(passed=7)


@pytest.mark.medium
def test_invalid_example_fails_with_the_documented_output(project: pytest.Pytester) -> None:
    (project.path / INVALID_EXAMPLE).write_text(FILES[INVALID_EXAMPLE], encoding="utf-8")
    (documented,) = [run for run in RUNS if run[0] == "$ pytest --telemetry-strict"]

    project.runpytest("--telemetry-strict").stdout.fnmatch_lines(documented[1:], consecutive=True)


@pytest.mark.medium
def test_coverage_report_matches_the_page(project: pytest.Pytester) -> None:
    (documented,) = [run for run in RUNS if run[0] == "$ pytest --telemetry-coverage"]

    project.runpytest("--telemetry-coverage").stdout.fnmatch_lines(documented[1:], consecutive=True)


@pytest.mark.medium
def test_assertion_message_matches_the_page(project: pytest.Pytester) -> None:
    (documented,) = [block.splitlines() for language, block in BLOCKS if language == "text"]
    (project.path / "test_shop.py").write_text(
        "import shop\n"
        "def test(telemetry_events):\n"
        "    shop.place('A-17', lines=5)\n"
        "    telemetry_events.assert_event('shop.order.placed', {'lines': 6})\n",
        encoding="utf-8",
    )
    expected = [f"E *{line.replace('{...}', '{*}')}" for line in documented]

    project.runpytest().stdout.fnmatch_lines(expected, consecutive=True)
