# SPDX-License-Identifier: Apache-2.0
"""Command output formatting: JSON, terminal tables and tab-separated lines.

Data goes to standard output and messages go to standard error. With `--json`, errors are also
written to standard output as JSON. On a terminal, or with `FORCE_COLOR`, data is printed as a
colored table; `NO_COLOR` disables the color. In a pipe, each row is one tab-separated line and
there is no header, which suits `cut` and `grep`.
"""

from __future__ import annotations

import json as _json
import os
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final, NoReturn

import click
lazy from rich.box import SIMPLE_HEAD
lazy from rich.console import Console, RenderableType
lazy from rich.table import Table
lazy from rich.text import Text

from heliograph._cli.exit_codes import ExitCode

JSON_VERSION: Final = 2
"""The version in every JSON document. It is incremented when a key is removed or changed."""

_SEPARATORS_TO_SPACES: Final = str.maketrans({"\t": " ", "\n": " ", "\r": " "})

# Untrusted text must not inject escape sequences into the terminal. Each control character is
# replaced by one Unicode control picture or U+FFFD, which keeps style offsets valid.
_CONTROL_PICTURES: Final[dict[int, int]] = {
    **{code: 0x2400 + code for code in range(0x20) if chr(code) not in "\t\n\r"},
    0x7F: 0x2421,
    **dict.fromkeys(range(0x80, 0xA0), 0xFFFD),
}

_NON_ASCII: Final = re.compile(r"[^\x00-\x7f]+")

_OUTPUT_KEY: Final = "heliograph.output"
"""The key of the command's `Output` in `click.Context.meta`."""


def json_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the `--json` option, which passes an `Output` as the command's `output` argument."""

    def create_output(ctx: click.Context, _parameter: click.Parameter, wanted: bool) -> Output:
        output: Output = Output(_command_path(ctx), json=wanted)
        ctx.meta[_OUTPUT_KEY] = output
        return output

    return click.option(
        "--json", "output", is_flag=True, callback=create_output, help="Print JSON."
    )(command)


def _command_path(ctx: click.Context) -> str:
    """Return the invoked command's path without the program name."""
    return ctx.command_path.partition(" ")[2]


def prepare(ctx: click.Context, arguments: Sequence[str]) -> None:
    """Store an `Output` for errors that occur before the command has parsed its options."""
    command = next((argument for argument in arguments if not argument.startswith("-")), "")
    options = takewhile(lambda argument: argument != "--", arguments)
    ctx.meta[_OUTPUT_KEY] = Output(command, json="--json" in options)


def output_of(ctx: click.Context, failed: click.Context | None = None) -> Output:
    """Return the `Output` of the invoked command.

    `failed` is the context of a command that could not parse its options, if any.
    """
    output: Output = ctx.meta[_OUTPUT_KEY]
    return output if failed is None else Output(_command_path(failed), json=output.json)


def plural(count: int, one: str, many: str | None = None) -> str:
    """Format a count with its noun, such as `1 event` or `2 events`."""
    return f"{count} {one if count == 1 else many or f'{one}s'}"


def escape_json(text: str) -> str:
    """Escape the non-ASCII characters of JSON text, unless standard output uses UTF-8.

    Readers expect JSON in UTF-8, but on Windows, pipes and files default to a legacy code page.
    """
    if (getattr(sys.stdout, "encoding", None) or "utf-8").lower() == "utf-8":
        return text
    return _NON_ASCII.sub(lambda match: _json.dumps(match[0]).strip('"'), text)


class Output:
    """Prints the output of one command."""

    def __init__(self, command: str, *, json: bool) -> None:
        self._command = command
        self.json = json
        self._printed = False  # whether the JSON document has been printed

    @property
    def rich(self) -> bool:
        """Whether the output goes to a terminal."""
        if self.json:
            return False
        if os.environ.get("FORCE_COLOR"):
            return True
        return sys.stdout.isatty() and os.environ.get("TERM") != "dumb"

    def document(self, data: Mapping[str, Any]) -> None:
        payload = {"version": JSON_VERSION, "command": self._command, **data}
        click.echo(escape_json(_json.dumps(payload, indent=2, ensure_ascii=False, default=str)))
        self._printed = True

    def line(self, text: str = "") -> None:
        click.echo(escape_json(text) if self.json else text.translate(_CONTROL_PICTURES))

    def note(self, text: str) -> None:
        """Print a message to standard error."""
        click.echo(text.translate(_CONTROL_PICTURES), err=True)

    def failure(self, code: int, messages: Sequence[str]) -> None:
        """Print a one-line JSON error if `--json` is set and no document has been printed."""
        if self.json and not self._printed:
            header = {"version": JSON_VERSION, "command": self._command, "kind": "error"}
            payload = {**header, "exit_code": int(code), "errors": list(messages)}
            click.echo(escape_json(_json.dumps(payload, ensure_ascii=False)))

    def fail(self, ctx: click.Context, code: ExitCode, *messages: str) -> NoReturn:
        """Print error messages and exit with `code`."""
        with suppress(OSError):  # the exit code matters even if a stream can't be written
            for message in messages:
                self.note(f"heliograph: {message}")
            self.failure(code, messages)
        ctx.exit(code)

    def table(self, columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
        """Print rows as a table on a terminal, or as tab-separated lines otherwise."""
        if not self.rich:
            for row in rows:
                click.echo(
                    "\t".join(
                        cell.translate(_SEPARATORS_TO_SPACES).translate(_CONTROL_PICTURES)
                        for cell in row
                    )
                )
            return
        table = Table(box=SIMPLE_HEAD, pad_edge=False)
        for number, column in enumerate(columns):
            table.add_column(
                column,
                overflow="fold",
                no_wrap=number == 0 and len(columns) > 1,
                style="cyan" if number == 0 else None,
            )
        for row in rows:
            table.add_row(*(Text(cell.translate(_CONTROL_PICTURES)) for cell in row))
        self.show(table)

    def show(self, *renderables: RenderableType) -> None:
        """Print rich renderables.

        Wrapping is left to the terminal, so that text can be copied without line breaks.
        """
        console = self._console()
        for renderable in renderables:
            if isinstance(renderable, Text):
                renderable.plain = renderable.plain.translate(_CONTROL_PICTURES)
            console.print(renderable, soft_wrap=isinstance(renderable, Text))

    def _console(self) -> Console:
        class RaisingConsole(Console):
            def on_broken_pipe(self) -> None:
                raise BrokenPipeError  # rich would exit with 1

        return RaisingConsole(file=sys.stdout, highlight=False, emoji=False, markup=False)
