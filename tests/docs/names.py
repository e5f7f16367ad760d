# SPDX-License-Identifier: Apache-2.0
"""Write the page of all public names: `python -m tests.docs.names`. `make generated` does so."""

from __future__ import annotations

import ast
import importlib
import inspect
import re
import sys
from functools import cache
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]
API = ROOT / "docs" / "reference" / "api"
PAGE = ROOT / "docs" / "reference" / "names.md"
HEAD = """\
# Public names

Every name that you import to use heliograph, with its arguments. An argument with `=` is optional.
For types, methods and errors, run `help(heliograph.span)` in Python.
[Exceptions](exceptions.md) have a page of their own.
"""
# What only those need that extend the cluster's protocol. Its own pages have it.
LEFT_OUT = re.compile(r"partisan\.(protocol|simulator|wire|plain)|heliograph\.erlang|reporters$")


def page() -> str:
    """The page, in the order of the Python interface's index."""
    index = (API / "index.md").read_text(encoding="utf-8")
    parts = [HEAD]
    for title, file in re.findall(r"\[([^\]]+)\]\(([\w.-]+\.md)\)", index):
        text = (API / file).read_text(encoding="utf-8")
        modules = re.findall(r"automodule:: ([\w.]+)\n +:m", text)
        tables = [table(each) for each in modules if not LEFT_OUT.search(each)]
        if any(tables):
            parts += [f"## {title}\n", *filter(None, tables)]
    return "\n".join(parts)


def table(module: str) -> str:
    """The names that a module exports and explains, without its exceptions."""
    exported = importlib.import_module(module)
    rows = [
        f"| `{signature(name, value)}` | {text} |\n"
        for name in sorted(getattr(exported, "__all__", ()), key=str.lower)
        if not is_exception(value := getattr(exported, name))
        and not inspect.ismodule(value)
        and (text := brief(name, value, module))
    ]
    return f"| from `{module}` | what it is |\n| --- | --- |\n{''.join(rows)}" if rows else ""


def is_exception(value: object) -> bool:
    return inspect.isclass(value) and issubclass(value, BaseException)


HANDED_ON = ["variadic positional", "variadic keyword"]


def signature(name: str, value: Any) -> str:
    plain = not inspect.isroutine(value) and not inspect.isclass(value)
    if plain or getattr(value, "_is_protocol", False) or hasattr(value, "__members__"):
        return name
    try:
        arguments = [*inspect.signature(value).parameters.values()]
    except (TypeError, ValueError):
        return name
    if inspect.isclass(value) and [each.kind.description for each in arguments] == HANDED_ON:
        # Both kinds of devices hand everything on to the `__init__` that they have in common.
        makers = [inspect.signature(each.__init__) for each in value.__mro__]
        longest = max(makers, key=lambda each: len(each.parameters))
        arguments = [*longest.parameters.values()][1:]
    shown = []
    for each in arguments:
        if each.kind in {each.VAR_POSITIONAL, each.VAR_KEYWORD}:
            shown.append(str(each).partition(":")[0])
        elif not each.name.startswith("_"):
            shown.append(each.name + ("" if each.default is each.empty else "="))
    return f"{name}({', '.join(shown)})"


def brief(name: str, value: Any, module: str) -> str:
    """The first sentence of a docstring, or of the text below a constant."""
    own = inspect.isclass(value) or inspect.isroutine(value)
    text = inspect.getdoc(value) if own else below(name, module)
    first = (text or "").partition("\n\n")[0].replace("\n", " ").replace("|", "\\|")
    return re.split(r"(?<=[a-z`)])\. (?=[A-Z])", first)[0].rstrip(":.")


def below(name: str, module: str) -> str:
    """The text below a constant in the module that defines it."""
    for statement in source(module):
        if isinstance(statement, ast.ImportFrom) and statement.module and not statement.level:
            for each in statement.names:
                if (each.asname or each.name) == name:
                    return below(each.name, statement.module)
    for statement, text in zip(source(module), source(module)[1:], strict=False):
        targets = getattr(statement, "targets", [getattr(statement, "target", None)])
        if (
            any(isinstance(each, ast.Name) and each.id == name for each in targets)
            and isinstance(text, ast.Expr)
            and isinstance(text.value, ast.Constant)
        ):
            return inspect.cleandoc(str(text.value.value))
    return ""


@cache
def source(module: str) -> list[ast.stmt]:
    importlib.import_module(module)
    return ast.parse(inspect.getsource(sys.modules[module])).body
