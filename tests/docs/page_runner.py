# SPDX-License-Identifier: Apache-2.0
"""Runs the code blocks of a page of the manual, and compares the output that the page shows.

The docstring of `test_pages.py` describes what each kind of block means.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
from pathlib import Path
from typing import Self

import pytest

from tests.support.ports import free_port
from tests.support.processes import BIN, REPOSITORY, clean_environment

CODE_BLOCK = re.compile(r"(?ms)^```(\w+)\n(.*?)^```$")
"""Matches a fenced block. The groups are its language and its contents."""
FILE_NAME_COMMENT = re.compile(r"# ([\w/.-]+\.(?:csv|py|toml|yaml))")
"""Matches the first line of a block that shows a file."""

# These commands install what the test environment already has, or have dedicated tests.
_SKIPPED_COMMANDS = (
    "pip install ",
    "pip wheel ",
    "opentelemetry-instrument ",
    "python3 -m venv ",
    ". .venv/",
    "make ",
    "git clone ",
)

# Timestamps, IDs, durations and duration bars differ between runs.
_PLACEHOLDERS = (
    (re.compile(r"\d\d:\d\d:\d\d\.\d{3}"), "TIME"),
    (re.compile(r"duration=[\d.]+ [µm]?s"), "duration=TIME"),
    (re.compile(r"trace [0-9a-f]+"), "trace ID"),
    (re.compile(r" {2,}[\d.]+ [nµm]?s(?= |$)", re.MULTILINE), "  TIME"),
    (re.compile(r"TIME {2}[ ━]{12}"), "TIME  BAR"),
    (re.compile(r"(sum|p\d\d|max) ≈?\d[\d.e-]*"), r"\1 TIME"),
    (re.compile(r"=* (\d passed) in [\d.]+s =*"), r"= \1 ="),
)


def read_blocks(page: str, language: str) -> list[str]:
    """Return the contents of a page's blocks in one language. `page` is relative to `docs`."""
    text = (REPOSITORY / "docs" / page).read_text("utf-8")
    return [block for name, block in CODE_BLOCK.findall(text) if name == language]


def write_program(page: str, name: str, directory: Path) -> None:
    """Save the Python file that a page shows under `name`."""
    (program,) = [block for block in read_blocks(page, "python") if block.startswith(f"# {name}\n")]
    (directory / name).write_text(program, "utf-8")


class PageRunner:
    """Follows a page's instructions in a directory, as a reader would.

    Attributes:
        directory: The working directory.
        program: The Python blocks so far, which together form the page's program.
        simulator: The `heliograph modbus serve` process, while it runs in the background.
        addresses: Maps each address on the page to the one that is actually used.
        environment: The environment variables of all commands.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.program = ""
        self.simulator: subprocess.Popen[str] | None = None
        self.addresses: dict[str, str] = {}
        self.environment = clean_environment(
            # A page that exports must not reach a collector that happens to run on this machine.
            OTEL_EXPORTER_OTLP_ENDPOINT=f"http://127.0.0.1:{free_port()}",
            PATH=f"{BIN}{os.pathsep}{os.environ['PATH']}",
            PYTHONUNBUFFERED="1",  # keeps stdout and stderr in the order of writing
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.simulator is not None:
            self.simulator.kill()
            self.simulator.communicate()

    def write(self, name: str, text: str) -> None:
        """Create a file, and its parent directories."""
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")

    def edit(self, block: str) -> None:
        """Apply a `diff` block, whose context must match exactly one place in the file."""
        header, *lines = block.splitlines(keepends=True)
        path = self.directory / header.removeprefix("--- ").strip()
        before = "".join([line[1:] or line for line in lines if line[0] in " -\n"])
        after = "".join([line[1:] or line for line in lines if line[0] in " +\n"])
        text = path.read_text(encoding="utf-8")
        assert text.count(before) == 1, f"this edit doesn't match exactly one place:\n{block}"
        path.write_text(text.replace(before, after), encoding="utf-8")

    def run_console_block(self, block: str) -> None:
        """Run each command of a `console` block, and compare its output."""
        for command_and_output in re.split(r"(?m)^\$ ", block)[1:]:
            command, _, expected = command_and_output.partition("\n")
            if command.startswith("heliograph modbus serve"):
                self._start_simulator(command, expected)
            elif command.startswith("heliograph collect -- "):
                self._run_collect(command, expected)
            elif not command.startswith(_SKIPPED_COMMANDS):
                _assert_output(command, expected, self.run_command(command))

    def run_command(self, command: str) -> str:
        """Run a shell command, fail the test unless it succeeds, and return its output."""
        command = self.to_actual_addresses(command)
        completed = subprocess.run(
            command,
            shell=True,
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            encoding="utf-8",
            check=False,
        )
        if completed.returncode:
            message = f"$ {command}\nexited with {completed.returncode}:\n{completed.stdout}"
            pytest.fail(message, pytrace=False)
        return self._to_documented_addresses(completed.stdout)

    def interrupt_simulator(self, expected: str) -> None:
        """Stop the simulator with SIGINT, and compare its remaining output in any order."""
        assert self.simulator is not None
        self.simulator.send_signal(signal.SIGINT)
        output, _ = self.simulator.communicate()
        exit_code = self.simulator.returncode
        self.simulator = None
        assert exit_code == 0
        _assert_output("heliograph modbus serve", _sort_lines(expected), _sort_lines(output))

    def to_actual_addresses(self, text: str) -> str:
        """Replace the page's addresses in `text` with the ones that are actually used."""
        return _replace_addresses(text, self.addresses)

    def _to_documented_addresses(self, text: str) -> str:
        documented = {actual: address for address, actual in self.addresses.items()}
        return _replace_addresses(text, documented)

    def _run_collect(self, command: str, expected: str) -> None:
        # Spans, metrics and log records arrive in any order.
        output = _sort_lines(self.run_command(command))
        if "...\n" in expected:  # the page omits some lines
            expected = expected.replace("...\n", "")
            expected_lines = _sort_lines(expected).splitlines()
            lines = output.splitlines(keepends=True)
            output = "".join([line for line in lines if line.rstrip("\n") in expected_lines])
        _assert_output(command, _sort_lines(expected), output)

    def _start_simulator(self, command: str, expected: str) -> None:
        self.simulator = subprocess.Popen(
            [*shlex.split(command), "--port", "0"],
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            encoding="utf-8",
        )
        assert self.simulator.stdout is not None
        line = self.simulator.stdout.readline()
        address = re.search(r"127\.0\.0\.1:\d+", line)
        assert address, line
        self.addresses["127.0.0.1:1502"] = address[0]
        _assert_output(command, expected, self._to_documented_addresses(line))


def _replace_addresses(text: str, replacements: dict[str, str]) -> str:
    # Match whole addresses, because a free port such as 43187 may start with a documented one.
    return re.sub(r"127\.0\.0\.1:\d+", lambda match: replacements.get(match[0], match[0]), text)


def _assert_output(command: str, expected: str, output: str) -> None:
    parts = re.split(r"(?m)^\.\.\.\n", _normalize(expected))
    pattern = "(?s:.*)".join([re.escape(part) for part in parts])
    if not re.fullmatch(pattern, _normalize(output)):
        message = f"$ {command}\nis documented to print\n{expected}\nbut prints\n{output}"
        pytest.fail(message, pytrace=False)


def _sort_lines(output: str) -> str:
    return "".join(sorted(_normalize(output).splitlines(keepends=True)))


def _normalize(output: str) -> str:
    for pattern, placeholder in _PLACEHOLDERS:
        output = pattern.sub(placeholder, output)
    return output
