# SPDX-License-Identifier: Apache-2.0
"""Render the reference pages whose text is in the source: commands, rules and settings."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable, Iterator

import click
from click.testing import CliRunner

from heliograph import otel
from heliograph._cli.root import root
from heliograph._tools.checks.lint import RULES as LINT_RULES
from heliograph._tools.checks.scan import SCAN_RULES
from heliograph.apps.collect._conformance.finding_levels import RULES as CONFORMANCE_RULES

HELP_WIDTH = 88
# A bold title in a docstring, and the arguments below it.
ARGUMENT_GROUP = re.compile(r"(?m)^\*\*(.+)\*\*\n\nArgs:\n((?: {4}.*\n)+)")
ARGUMENT = re.compile(r"(?m)^ {4}(\w+): (.*(?:\n {8}.*)*)")

COMMANDS_INTRODUCTION = """\
# Commands

This page has the `--help` text of every command. [Command line](cli.md) describes what they have \
in common: exit codes, output and configuration."""

RULES_PAGE = """\
# Rules of the checks

## Lint rules

Once a catalog loads, `catalog check` applies these rules. `--ignore RULE` disables one, and \
`--ignore RULE:SUBJECT` suppresses it for one attribute, field, event or metric. Names from \
OpenTelemetry's semantic conventions, such as `server.address`, always pass the naming rules.

{lint}

## Scan rules

`catalog scan` analyzes Python source without running it, and resolves names through imports, \
constants and f-strings. Include the generated module, so that the command can follow event \
handles too. `--ignore` works as above.

{scan}

## Conformance rules

`collect --catalog` [validates received telemetry](../catalogs/generation.md#conformance-checks) \
with these rules. Warnings only fail a run with `--strict`.

{conformance}
"""

ARGUMENTS_INTRODUCTION = """\
# Arguments of `otel.configure`

All arguments are optional, and take precedence over their environment variables. Times are in \
seconds for arguments, and in milliseconds for variables. [Export settings](export-settings.md) \
describes the settings that need more than a row."""


def format_table(header: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    """Return a Markdown table that shows the first column as code."""
    lines = [header, ("---",) * len(header)]
    lines += [(f"`{name}`", *cells) for name, *cells in rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def list_commands(group: click.Group = root) -> Iterator[tuple[str, ...]]:
    """Yield the words that invoke each command and group, in the order of the help text."""
    context = click.Context(group)
    for name in group.list_commands(context):
        yield (name,)
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from ((name, *words) for words in list_commands(command))
        elif name == "gateway":  # it takes a file, so it dispatches its subcommands itself
            yield from ((name, "init"), (name, "write"))


def render_commands() -> str:
    """Return a page with the help text of every command."""
    sections = [COMMANDS_INTRODUCTION]
    for words in list_commands():
        result = CliRunner().invoke(
            root,
            [*words, "--help"],
            prog_name="heliograph",
            terminal_width=HELP_WIDTH,
            catch_exceptions=False,
        )
        heading = "#" * (len(words) + 1)
        sections.append(f"{heading} {' '.join(words)}\n\n```text\n{result.stdout}```")
    return "\n\n".join(sections) + "\n"


def render_rules() -> str:
    """Return a page with the rules of `catalog check`, `catalog scan` and `collect --catalog`."""
    header = ("Rule", "Level", "Meaning")
    lint = ((rule.name, rule.level, rule.brief) for rule in LINT_RULES.values())
    scan = ((name, *rule) for name, rule in SCAN_RULES.items())
    conformance = ((name, *rule) for name, rule in CONFORMANCE_RULES.items())
    return RULES_PAGE.format(
        lint=format_table(header, lint),
        scan=format_table(header, scan),
        conformance=format_table(header, conformance),
    )


def render_configure_arguments() -> str:
    """Return a page with a table for each group of arguments in `otel.configure`'s docstring."""
    sections = [ARGUMENTS_INTRODUCTION]
    for title, arguments in ARGUMENT_GROUP.findall(inspect.getdoc(otel.configure) or ""):
        rows = ((name, " ".join(text.split())) for name, text in ARGUMENT.findall(arguments))
        sections.append(f"## {title}\n\n{format_table(('Argument', 'Description'), rows)}")
    return "\n\n".join(sections) + "\n"


RENDERERS = {
    "docs/reference/commands.md": render_commands,
    "docs/reference/configure.md": render_configure_arguments,
    "docs/reference/rules.md": render_rules,
}
