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

import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from typing import Self

import pytest

ROOT = Path(__file__).parents[2]
# These pages have dedicated tests, or need something that only a reader has.
RUN_ELSEWHERE = {
    "docs/applications/beam-observer.md",
    "docs/applications/gateway.md",
    "docs/applications/live-page.md",
    "docs/applications/modbus-proxy.md",
    "docs/core/testing.md",
    "docs/opentelemetry/migration.md",
    "docs/opentelemetry/multiprocess.md",
}
PAGES = sorted(
    {
        path.relative_to(ROOT).as_posix()
        for path in (ROOT / "docs").rglob("*.md")
        if "_build" not in path.parts
        and re.search(r"(?m)^```(console|diff|python)$", path.read_text(encoding="utf-8"))
    }
    - RUN_ELSEWHERE
)

BLOCK = re.compile(r"(?ms)^```(\w+)\n(.*?)^```$")
FILE_NAME = re.compile(r"# ([\w/.-]+\.(?:csv|py|toml|yaml))")
# What this machine has already, or is not the reader's to run here.
NOT_HERE = (
    "pip install ",
    "pip wheel ",
    "opentelemetry-instrument ",
    "python3 -m venv ",
    ". .venv/",
    "make ",
    "git clone ",
)

# What is different each time: the time of day, how long things took, and the bars that say so.
VARYING = (
    (re.compile(r"\d\d:\d\d:\d\d\.\d{3}"), "TIME"),
    (re.compile(r"duration=[\d.]+ [µm]?s"), "duration=TIME"),
    (re.compile(r"trace [0-9a-f]+"), "trace ID"),
    (re.compile(r" {2,}[\d.]+ [nµm]?s(?= |$)", re.MULTILINE), "  TIME"),
    (re.compile(r"TIME {2}[ ━]{12}"), "TIME  BAR"),
    (re.compile(r"(sum|p\d\d|max) ≈?\d[\d.e-]*"), r"\1 TIME"),
    (re.compile(r"=* (\d passed) in [\d.]+s =*"), r"= \1 ="),
)


@pytest.mark.parametrize(
    "page", ["README.md", *(pytest.param(page, marks=pytest.mark.thorough) for page in PAGES)]
)
def test_a_page_does_what_it_says(page: str, tmp_path: Path) -> None:
    text = (ROOT / page).read_text(encoding="utf-8")
    blocks = BLOCK.findall(text)
    assert len(re.findall(r"(?m)^```\w", text)) == len(blocks)
    if page == "README.md":  # its reader is in a clone, whose settings name catalogs
        for name in ("pyproject.toml", "catalogs", "examples"):
            (tmp_path / name).symlink_to(ROOT / name)
    with Reader(tmp_path) as reader:
        for language, block in blocks:
            if language == "console":
                reader.run(block)
            elif language == "diff":
                reader.edit(block)
            elif named := FILE_NAME.fullmatch(block.partition("\n")[0]):
                reader.write(named[1], block)
            elif language == "python":
                reader.program += block + "\n"
            elif language == "text" and reader.other is not None:
                reader.interrupt(block)
        if reader.program:
            reader.write("the_page.py", reader.program)
            print(reader.call("python the_page.py"))


# What this run has set for itself.
IGNORED = ("PYTEST", "COVERAGE", "COV_", "FORCE_COLOR", "HELIOGRAPH", "OTEL_")
# Pages may export; without a collector of their own they must not find somebody else's.
NOWHERE = "http://127.0.0.1:9"


class Reader:
    """Does in a folder what the blocks of a page say."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.program = ""
        self.other: subprocess.Popen[str] | None = None
        """What goes on in the other terminal."""
        self.addresses: dict[str, str] = {}
        """Where it is said to listen, and where it does."""
        self.environment = {
            # Neither this run's options and coverage nor a terminal's habits count for a reader.
            name: value
            for name, value in os.environ.items()
            if not name.startswith(IGNORED)
        } | {
            "OTEL_EXPORTER_OTLP_ENDPOINT": NOWHERE,
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONDONTWRITEBYTECODE": "1",
            "PYTHONUNBUFFERED": "1",  # so that the two outputs come in the order of writing
            "PYTHONUTF8": "1",
            "PYTHONWARNINGS": "error",
        }

    def write(self, name: str, text: str) -> None:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")

    def edit(self, block: str) -> None:
        """Lines with `-` go, lines with `+` come, all others must be there already."""
        first, *lines = block.splitlines(keepends=True)
        path = self.folder / first.removeprefix("--- ").strip()
        before = "".join([line[1:] or line for line in lines if line[0] in " -\n"])
        after = "".join([line[1:] or line for line in lines if line[0] in " +\n"])
        text = path.read_text(encoding="utf-8")
        assert text.count(before) == 1, f"there is not one place for this edit:\n{block}"
        path.write_text(text.replace(before, after), encoding="utf-8")

    def run(self, block: str) -> None:
        for session in re.split(r"(?m)^\$ ", block)[1:]:
            command, _, shown = session.partition("\n")
            if command.startswith("heliograph modbus serve"):
                self.go_on(f"{command} --port 0", shown, "127.0.0.1:1502")
            elif command.startswith("heliograph collect -- "):
                # Spans, metrics and log events arrive in any order.
                printed = in_order(self.call(command))
                if "...\n" in shown:  # some are not shown
                    shown = shown.replace("...\n", "")
                    lines = in_order(shown).splitlines()
                    printed = "".join(
                        [line for line in printed.splitlines(True) if line.rstrip("\n") in lines]
                    )
                compare(command, in_order(shown), printed)
            elif not command.startswith(NOT_HERE):
                compare(command, shown, self.call(command))

    def go_on(self, command: str, shown: str, said: str) -> None:
        """Start a command in the other terminal, and learn where it listens."""
        self.other = subprocess.Popen(
            shlex.split(command),
            cwd=self.folder,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            encoding="utf-8",
        )
        assert self.other.stdout is not None
        line = self.other.stdout.readline()
        address = re.search(r"127\.0\.0\.1:\d+", line)
        assert address, line
        self.addresses[said] = address[0]
        compare(command, shown, self.as_said(line))

    def as_said(self, printed: str) -> str:
        for said, real in self.addresses.items():
            printed = printed.replace(real, said)
        return printed

    def interrupt(self, shown: str) -> None:
        assert self.other is not None
        self.other.send_signal(signal.SIGINT)
        printed, _ = self.other.communicate()
        status, self.other = self.other.returncode, None
        assert status == 0
        compare("what goes on", in_order(shown), in_order(printed))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.other is not None:
            self.other.kill()
            self.other.communicate()

    def call(self, command: str) -> str:
        for said, real in self.addresses.items():
            command = command.replace(said, real)
        done = subprocess.run(
            command,
            shell=True,
            cwd=self.folder,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            encoding="utf-8",
            check=False,
        )
        if done.returncode:
            pytest.fail(f"$ {command}\nends with {done.returncode}:\n{done.stdout}", False)
        return self.as_said(done.stdout)


def compare(command: str, shown: str, printed: str) -> None:
    parts = re.split(r"(?m)^\.\.\.\n", settled(shown))
    pattern = "(?s:.*)".join([re.escape(part) for part in parts])
    if not re.fullmatch(pattern, settled(printed)):
        pytest.fail(f"$ {command}\nis shown to print\n{shown}\nbut prints\n{printed}", False)


def in_order(output: str) -> str:
    return "".join(sorted(settled(output).splitlines(keepends=True)))


def settled(output: str) -> str:
    for pattern, replacement in VARYING:
        output = pattern.sub(replacement, output)
    return output
