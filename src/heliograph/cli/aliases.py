# SPDX-License-Identifier: Apache-2.0
"""Keeps the former names of renamed options working."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar, cast

import click

_Command = TypeVar("_Command", bound=Callable[..., Any])


class AliasOption(click.Option):
    """A hidden option that passes its value on to the option that replaced it."""

    def __init__(self, declarations: list[str], *, current: click.Option) -> None:
        # An eager option is processed first, so `current` receives the value as its own.
        super().__init__(declarations, hidden=True, expose_value=False, is_eager=True)
        self.current: click.Option = current

    def handle_parse_result(
        self, ctx: click.Context, opts: Mapping[str, Any], args: list[str]
    ) -> tuple[Any, list[str]]:
        values = cast("dict[str | None, Any]", opts)
        # Parsing is resilient during shell completion, which must not raise.
        if self.name in values and not ctx.resilient_parsing:
            value = values.pop(self.name)
            if values.setdefault(self.current.name, value) != value:
                current_name = self.current.opts[0]
                raise click.UsageError(
                    f"{current_name} and its former name {self.opts[0]} have different values; "
                    f"pass only {current_name}",
                    ctx,
                )
        return None, args


def renamed_option(
    *declarations: str, alias: str, **settings: Any
) -> Callable[[_Command], _Command]:
    """Add an option with one value, as `click.option` does, and also accept its former name."""

    def decorate(command: _Command) -> _Command:
        current = click.Option(list(declarations), **settings)
        add_current = click.option(*declarations, **settings)
        add_alias = click.option(alias, cls=AliasOption, current=current)
        return add_current(add_alias(command))

    return decorate
