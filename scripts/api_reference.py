# SPDX-License-Identifier: Apache-2.0
"""Render the API reference from docstrings, as plain Markdown that a code host can display."""

from __future__ import annotations

import ast
import importlib
import inspect
import re
import textwrap
from collections.abc import Iterator
from functools import cache, cached_property
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from scripts.api_pages import PAGES

if TYPE_CHECKING:
    from scripts.api_pages import Page

NOTICE = "<!-- Generated from the docstrings by `make generated`. Do not edit. -->"
SECTIONS = ("Args:", "Attributes:", "Raises:", "Returns:", "Yields:")
MAX_SIGNATURE_WIDTH = 100
VARIADIC_PREFIXES = {inspect.Parameter.VAR_POSITIONAL: "*", inspect.Parameter.VAR_KEYWORD: "**"}


def render_pages() -> dict[str, str]:
    """Return the contents of each page by file name."""
    documented: set[tuple[str, int]] = set()
    pages = {f"{name}.md": _render_page(page, documented) for name, page in PAGES.items()}
    rows = "".join(
        f"| [{page.title}]({name}.md) | `{page.module_names[0]}` |\n"
        for name, page in PAGES.items()
    )
    pages["index.md"] = (
        f"# Python API\n\n{NOTICE}\n\n"
        "[Compatibility](../compatibility.md) defines which names are public, and "
        "[Exceptions](../exceptions.md) shows the exception hierarchy.\n\n"
        f"| Page | Main module |\n| --- | --- |\n{rows}"
    )
    return pages


def _render_page(page: Page, documented: set[tuple[str, int]]) -> str:
    blocks = [f"# {page.title}", NOTICE]
    if page.extra:
        blocks.append(f"Requires the `{page.extra}` [extra](../../start/install.md).")
    for module_name in page.module_names:
        module = importlib.import_module(module_name)
        blocks += [f"## `{module_name}`", *_markdown(inspect.getdoc(module))]
        for name in sorted(_public_names(module), key=str.lower):
            value = getattr(module, name)
            if not inspect.ismodule(value) and (name, id(value)) not in documented:
                documented.add((name, id(value)))
                blocks += _render_name(module_name, name, value)
    return "\n\n".join(blocks) + "\n"


def _public_names(module: Any) -> list[str]:
    defined = [
        name
        for name, value in vars(module).items()
        if getattr(value, "__module__", None) == module.__name__ and not name.startswith("_")
    ]
    return list(getattr(module, "__all__", defined))


def _render_name(module_name: str, name: str, value: Any) -> Iterator[str]:
    yield f"### `{name}`"
    if not (inspect.isclass(value) or inspect.isroutine(value)):
        yield from _markdown(_constant_doc(module_name, name))
        return
    yield from _signature(name, value)
    yield from _markdown(inspect.getdoc(value))
    if inspect.isclass(value):
        yield from _render_members(name, value)


def _render_members(class_name: str, cls: type) -> Iterator[str]:
    bases = [base for base in cls.__mro__ if base.__module__.startswith("heliograph")]
    initializer = next((vars(base)["__init__"] for base in bases if "__init__" in vars(base)), None)
    if initializer is not None and initializer is not object.__init__:
        yield from _markdown(inspect.cleandoc(initializer.__doc__ or ""))

    attributes: dict[str, str] = {}
    methods: dict[str, Any] = {}
    for base in reversed(bases):
        attributes |= _attribute_docs(base)
        for name, member in vars(base).items():
            if isinstance(member, property | cached_property):
                attributes[name] = inspect.getdoc(member) or ""
            elif inspect.isfunction(member) or isinstance(member, classmethod | staticmethod):
                methods[name] = getattr(cls, name)
    items = [f"- `{name}`: {_inline(doc)}" for name, doc in attributes.items() if _show(name, doc)]
    if items:
        yield "\n".join(items)
    for name, method in sorted(methods.items()):
        if _show(name, doc := inspect.getdoc(method)):
            yield f"#### `{class_name}.{name}`"
            yield from _signature(name, method)
            yield from _markdown(doc)


def _show(name: str, doc: str | None) -> bool:
    return bool(doc) and not name.startswith("_") and ":meta private:" not in str(doc)


def _signature(name: str, value: Any) -> Iterator[str]:
    """Yield a code block with the signature, unless it isn't meant to be called."""
    if getattr(value, "_is_protocol", False) or hasattr(value, "__members__"):
        return
    try:
        signature = inspect.signature(value)
    except (TypeError, ValueError):
        return
    kinds = [parameter.kind for parameter in signature.parameters.values()]
    if inspect.isclass(value) and kinds == list(VARIADIC_PREFIXES):
        # The class passes all its arguments on to a base class.
        candidates = [inspect.signature(base.__init__) for base in value.__mro__]
        signature = max(candidates, key=lambda candidate: len(candidate.parameters))

    parameters: list[str] = []
    for parameter in signature.parameters.values():
        if parameter.name == "self" or parameter.name.startswith("_"):
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not any(p[0] == "*" for p in parameters):
            parameters.append("*")
        parameters.append(_parameter(parameter))
    keyword = "async def" if inspect.iscoroutinefunction(value) else "def"
    head = f"{'class' if inspect.isclass(value) else keyword} {name}("
    tail = ")"
    if isinstance(signature.return_annotation, str) and not inspect.isclass(value):
        tail += f" -> {signature.return_annotation}"
    text = head + ", ".join(parameters) + tail
    if len(text) > MAX_SIGNATURE_WIDTH:
        text = head + "\n" + "".join(f"    {parameter},\n" for parameter in parameters) + tail
    yield f"```py\n{text}\n```"


def _parameter(parameter: inspect.Parameter) -> str:
    text = VARIADIC_PREFIXES.get(parameter.kind, "") + parameter.name
    if isinstance(parameter.annotation, str):
        text += f": {parameter.annotation}"
    if parameter.default is not parameter.empty:
        is_literal = type(parameter.default) in {bool, int, float, str, bytes, type(None)}
        text += f" = {parameter.default!r}" if is_literal or parameter.default == () else " = ..."
    return text


def _markdown(docstring: str | None) -> Iterator[str]:
    """Convert a Google-style docstring to Markdown blocks."""
    # A block is a run of unindented lines, with the indented lines that directly follow, or a run
    # of indented paragraphs.
    for block in re.findall(r"(?m)^(?:\S.*\n(?:.+\n)*|(?: .*\n\n*)+)", f"{docstring or ''}\n"):
        first, _, rest = block.partition("\n")
        if first in SECTIONS:
            items = re.split(r"\n(?=\S)", textwrap.dedent(rest).strip())
            if first in {"Returns:", "Yields:"}:
                yield f"**{first}** {_inline(' '.join(items))}"
            else:
                lines = [re.sub(r"^([\w*.]+):", r"`\1`:", _inline(item)) for item in items]
                yield f"**{first}**\n\n" + "\n".join(f"- {line}" for line in lines)
        elif first.startswith(" "):
            yield f"```text\n{textwrap.dedent(block).strip(chr(10))}\n```"
        else:
            yield block.rstrip()


def _inline(text: str) -> str:
    return " ".join(text.split())


def _attribute_docs(cls: type) -> dict[str, str]:
    for statement in _parse(cls.__module__):
        if isinstance(statement, ast.ClassDef) and statement.name == cls.__name__:
            return _assignment_docs(statement.body)
    return {}


def _constant_doc(module_name: str, name: str) -> str:
    """Return the string below a constant, following imports to the module that defines it."""
    for statement in _parse(module_name):
        if isinstance(statement, ast.ImportFrom) and statement.module:
            for alias in statement.names:
                if (alias.asname or alias.name) == name:
                    return _constant_doc(statement.module, alias.name)
    return _assignment_docs(_parse(module_name)).get(name, "")


def _assignment_docs(body: list[ast.stmt]) -> dict[str, str]:
    docs = {}
    for statement, following in pairwise(body):
        match statement, following:
            case (
                ast.AnnAssign(target=ast.Name(name)) | ast.Assign(targets=[ast.Name(name)]),
                ast.Expr(ast.Constant(str(doc))),
            ):
                docs[name] = inspect.cleandoc(doc)
    return docs


@cache
def _parse(module_name: str) -> list[ast.stmt]:
    return ast.parse(inspect.getsource(importlib.import_module(module_name))).body
