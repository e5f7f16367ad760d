# SPDX-License-Identifier: Apache-2.0
"""Parse `NAME=VALUE` arguments and value scripts, and format values for display."""

from __future__ import annotations

import ast
import time
from collections.abc import Callable, Iterable
from typing import Any

import click

lazy from heliograph._plain import plain, rendered
lazy from heliograph._util.scalars import single
lazy from heliograph.modboss import Mapping
lazy from heliograph.modboss.virtual import Script, ramp, sine, steps


def assignments(texts: Iterable[str], *, addresses: bool) -> list[tuple[str, str]]:
    """Split `NAME=VALUE` arguments. Addresses may contain `=`, so they split at the last one."""
    pairs: list[tuple[str, str]] = []
    for text in texts:
        name, equals, value = text.rpartition("=") if addresses else text.partition("=")
        if not equals or not name:
            raise click.UsageError(f"{text!r} is not an assignment; expected NAME=VALUE")
        if any(name == other for other, _ in pairs):
            raise click.UsageError(f"{name!r} appears twice; assign each name only once")
        pairs.append((name, value))
    return pairs


def parse_script(text: str) -> Script | None:
    """Parse `sine(20, 5, 60)`, `ramp(0, 100, 60)` or `steps(1, 2, 3)`; otherwise return None."""
    scripts: dict[str, Callable[..., Script]] = {"ramp": ramp, "sine": sine, "steps": steps}
    name, opening, rest = text.partition("(")
    if name not in scripts or not opening or not rest.endswith(")"):
        return None
    try:
        call = ast.parse(text, mode="eval").body
        if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Name):
            raise TypeError("there is more than one call")
        positional = [ast.literal_eval(argument) for argument in call.args]
        keywords = {
            str(argument.arg): ast.literal_eval(argument.value) for argument in call.keywords
        }
        return scripts[name](*positional, **keywords)
    except (SyntaxError, TypeError, ValueError, RecursionError, MemoryError) as error:
        raise click.UsageError(f"{text!r} is not a script: {error}") from None


def format_value(value: Any, mapping: Mapping | None = None) -> str:
    """Format a value on one line, limiting a `float32` to single precision."""
    if type(value) is float and mapping is not None and mapping.codec_name == "float32":
        value = single(value)
    return rendered(plain(value))


def format_time_of_day(timestamp: float) -> str:
    """Format a timestamp as local time of day, with milliseconds."""
    return time.strftime("%H:%M:%S", time.localtime(timestamp)) + f".{int(timestamp % 1 * 1000):03}"
