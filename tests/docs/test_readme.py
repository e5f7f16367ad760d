# SPDX-License-Identifier: Apache-2.0
"""The README stays short, its programs print no warnings, and its trace and table are accurate."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT, PageRunner
from tests.support.processes import REPOSITORY

README = (REPOSITORY / "README.md").read_text(encoding="utf-8")
NANOSECONDS_PER_UNIT = {"ns": 1, "µs": 1e3, "ms": 1e6, "s": 1e9}
MAX_WORDS = 700
"""The limit for everything but the generated table."""


def test_readme_is_within_the_word_limit() -> None:
    written_text = re.sub(r"(?m)^\|.*", "", README)

    assert len(written_text.split()) <= MAX_WORDS


@pytest.mark.thorough
@pytest.mark.parametrize(
    "command",
    [
        "python app.py",
        "heliograph collect -- python charge.py",
        "heliograph collect -- python examples/toolkit/remote_boiler.py",
    ],
)
def test_program_prints_no_warning(command: str, tmp_path: Path) -> None:
    (tmp_path / "examples").symlink_to(REPOSITORY / "examples")
    with PageRunner(tmp_path) as runner:
        for _, block in CODE_BLOCK.findall(README):
            if name := FILE_NAME_COMMENT.fullmatch(block.partition("\n")[0]):
                runner.write(name[1], block)
        runner.run_command("heliograph catalog python billing.yaml --output billing_events.py")

        stderr = runner.run_command(f"{command} 2>&1 >stdout.txt")

    # The receiver prints a summary, and the boiler example logs some of its events.
    expected_prefixes = ("Received ", "INFO ")
    assert [line for line in stderr.splitlines() if not line.startswith(expected_prefixes)] == []


@pytest.mark.medium
def test_example_exports_only_the_trace_that_is_shown(tmp_path: Path) -> None:
    section = README.partition("## One trace")[2].partition("\n## ")[0]
    (_, command), (_, shown) = CODE_BLOCK.findall(section)
    (tmp_path / "examples").symlink_to(REPOSITORY / "examples")

    with PageRunner(tmp_path) as runner:
        output = runner.run_command(command)

    assert len(span_tree(shown)) == 6
    assert span_tree(output) == span_tree(shown)
    assert "Received 6 spans, 0 metric points, 0 log records" in output


def span_tree(output: str) -> list[str]:
    """Return the spans' names, with the indentation that shows their parents."""
    return re.findall(r"(?m)^  [ │├└─]*[\w.]+", output)


def test_each_ratio_is_the_quotient_of_the_times_in_its_row() -> None:
    section = README.partition("## Performance\n")[2].partition("\n## ")[0]
    _header, _separator, *rows = re.findall(r"(?m)^\|(.+)\|$", section)

    assert rows
    for row in rows:
        case, ours, _baseline, theirs, ratio = row.split("|")
        quotient = parse_nanoseconds(ours) / parse_nanoseconds(theirs)
        # The times are rounded to three significant digits, and the ratio to two.
        lowest, highest = (float(f"{quotient * error:.2g}") for error in (0.99, 1.01))
        assert lowest <= float(ratio.strip(" *")) <= highest, case


def parse_nanoseconds(cell: str) -> float:
    *_, number, unit = cell.split()
    return float(number) * NANOSECONDS_PER_UNIT[unit]
