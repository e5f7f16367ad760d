# SPDX-License-Identifier: Apache-2.0
"""Lazy loading for click groups: a subcommand is only imported when it is invoked."""

from __future__ import annotations

import difflib
import importlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import click


@dataclass(frozen=True, slots=True)
class LazyCommand:
    """A command's import path and the summary that the group's help shows without importing it."""

    import_path: str
    """`package.module:attribute`."""
    brief: str


class LazyGroup(click.Group):
    """A group whose subcommands are imported on demand."""

    def __init__(self, *args: Any, lazy: Mapping[str, LazyCommand], **kwargs: Any) -> None:
        """Create a `click.Group` with the commands in `lazy`."""
        super().__init__(*args, **kwargs)
        self._lazy = lazy

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        """Return the command names in the order of their definition."""
        return list(self._lazy)

    def get_command(
        self,
        ctx: click.Context,  # noqa: ARG002 - click's signature
        cmd_name: str,
    ) -> click.Command | None:
        """Import and return a command."""
        lazy = self._lazy.get(cmd_name)
        if lazy is None:
            return None
        module, _, name = lazy.import_path.partition(":")
        command = getattr(importlib.import_module(module), name)
        assert isinstance(command, click.Command)
        return command

    def format_commands(
        self,
        ctx: click.Context,  # noqa: ARG002 - click's signature
        formatter: click.HelpFormatter,
    ) -> None:
        """Write the commands' names and summaries without importing them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, lazy.brief) for name, lazy in self._lazy.items()])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the invoked command, or raise a usage error that suggests similar names."""
        name = args[0]
        # Parsing is resilient during shell completion, which must not raise.
        if name in self._lazy or name.startswith("-") or ctx.resilient_parsing:
            return super().resolve_command(ctx, args)
        close = difflib.get_close_matches(name, self._lazy, n=3)
        fix = (
            f"did you mean {' or '.join(map(repr, close))}?"
            if close
            else f"choose from {', '.join(self._lazy)}"
        )
        raise click.UsageError(f"no command {name!r}; {fix}", ctx)
