# SPDX-License-Identifier: Apache-2.0
"""Follow each page of the manual in an empty directory, and compare the output that it shows.

The language of a fenced block determines its meaning:

*   `console`: lines that start with `$` are commands, followed by their output. `...` matches
    any number of lines. Every command must succeed.
*   `heliograph modbus serve` keeps running in the background while later commands connect to it. A
    `text` block then interrupts it, and shows its remaining output.
*   `diff`: an edit of the file named in the first line.
*   Any other block whose first line is `# path`: the contents of that file.
*   Any other `python` block: a part of the page's program, which runs last.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT, PageRunner
from tests.support.processes import REPOSITORY

# These pages have dedicated tests, or need something that only a reader has.
RUN_ELSEWHERE = {
    "docs/applications/beam-observer.md",
    "docs/applications/gateway.md",
    "docs/applications/live-page.md",
    "docs/core/testing.md",
    "docs/opentelemetry/multiprocess.md",
    "docs/opentelemetry/prometheus.md",
    "docs/start/one-page.md",
}
PAGES = sorted(
    {
        path.relative_to(REPOSITORY).as_posix()
        for path in (REPOSITORY / "docs").rglob("*.md")
        if "_build" not in path.parts
        and re.search(r"(?m)^```(console|diff|python)$", path.read_text(encoding="utf-8"))
    }
    - RUN_ELSEWHERE
)


@pytest.mark.parametrize(
    "page", ["README.md", *(pytest.param(page, marks=pytest.mark.thorough) for page in PAGES)]
)
def test_page_produces_the_documented_output(page: str, tmp_path: Path) -> None:
    text = (REPOSITORY / page).read_text(encoding="utf-8")
    blocks = CODE_BLOCK.findall(text)
    assert len(re.findall(r"(?m)^```\w", text)) == len(blocks)
    if page == "README.md":  # its reader is in a clone, whose settings name catalogs
        for name in ("pyproject.toml", "catalogs", "examples"):
            (tmp_path / name).symlink_to(REPOSITORY / name)
    with PageRunner(tmp_path) as runner:
        for language, block in blocks:
            if language == "console":
                runner.run_console_block(block)
            elif language == "diff":
                runner.edit(block)
            elif named := FILE_NAME_COMMENT.fullmatch(block.partition("\n")[0]):
                runner.write(named[1], block)
            elif language == "python":
                runner.program += block + "\n"
            elif language == "text" and runner.simulator is not None:
                runner.interrupt_simulator(block)
        if runner.program:
            runner.write("the_page.py", runner.program)
            print(runner.run_command("python the_page.py"))
