# SPDX-License-Identifier: Apache-2.0
"""Shell completion: the completion script and the callbacks that suggest names."""

from __future__ import annotations

from collections.abc import Iterable

import click
from click.shell_completion import CompletionItem, get_completion_class

from heliograph._cli.output import Output, json_option
lazy from heliograph.catalog._catalog import Catalog
lazy from heliograph.catalog._find import catalogs, installed

_EPILOG = """\b
Examples:
  heliograph completion bash > ~/.local/share/bash-completion/completions/heliograph
  heliograph completion zsh > ~/.zfunc/_heliograph
  heliograph completion fish > ~/.config/fish/completions/heliograph.fish
"""


@click.command(epilog=_EPILOG)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@json_option
@click.pass_context
def completion(ctx: click.Context, shell: str, output: Output) -> None:
    """Print the completion script for a shell.

    It completes commands, options, and the names of catalogs and events.
    """
    completion_class = get_completion_class(shell)
    assert completion_class is not None  # click allows no other shell
    root = ctx.find_root().command
    completer = completion_class(root, {}, "heliograph", "_HELIOGRAPH_COMPLETE")
    script = completer.source_template % completer.source_vars()
    if output.json:
        output.document({"shell": shell, "script": script})
    else:
        output.line(script)


def complete_catalog(
    _ctx: click.Context, _parameter: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    """Complete the names of installed catalogs and files."""
    names = _with_prefix(installed(), incomplete)
    # click's Bash script discards the items before a file item, and lists files if no name follows.
    return [CompletionItem(incomplete, type="file"), *map(CompletionItem, names)]


def complete_event(
    ctx: click.Context, _parameter: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    """Complete event and span names from the catalogs given so far, or from all available ones."""
    catalog = _load_catalogs(ctx.params.get("catalogs") or ())
    if catalog is None:
        return []
    described = {name: event.brief for name, event in catalog.events.items()}
    described.update((name, span.brief) for name, span in catalog.spans.items())
    return [
        CompletionItem(name, help=described[name])
        for name in _with_prefix(sorted(described), incomplete)
    ]


def _load_catalogs(names: Iterable[str]) -> Catalog | None:
    try:
        return catalogs(tuple(names))
    except ImportError, OSError, ValueError:
        # Completion can't show errors. The command itself will.
        return None


def _with_prefix(names: Iterable[str], start: str) -> list[str]:
    return [name for name in names if name.startswith(start)]
