# SPDX-License-Identifier: Apache-2.0
"""Print findings as `location: level: message` lines."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import click
lazy from rich.text import Text

lazy from heliograph._cli.output import Output
lazy from heliograph._util.files.problems import single_line

_STYLES: Final = {
    "error": "bold red",
    "breaking": "bold red",
    "warning": "yellow",
    "additive": "green",
}


def strict_option(text: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a `--strict` option with the given help text."""
    return click.option("--strict", is_flag=True, help=text)


def print_finding(output: Output, location: str, label: str, message: str) -> None:
    """Print one finding. In a terminal, its level is colored."""
    location = single_line(location)
    message = single_line(message)
    if not output.rich:
        output.line(f"{location}{label}: {message}")
        return
    styled = Text.assemble((location, "bold"), (f"{label}: ", _STYLES.get(label, "cyan")), message)
    output.show(styled)


def ignore_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add `--ignore` to a command."""
    option = click.option(
        "--ignore",
        metavar="RULE[:SUBJECT]",
        multiple=True,
        help="Suppress a rule, or one of its findings. May be repeated.",
    )
    return option(command)
