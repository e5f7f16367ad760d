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
from typing import TYPE_CHECKING, Any, Literal, get_args, get_origin

from heliograph._util.aliases import REQUIRED, Alias
from scripts.api_pages import PAGES

if TYPE_CHECKING:
    from scripts.api_pages import Entry, Page

NOTICE = "<!-- Generated from the docstrings by `make generated`. Do not edit. -->"
SECTIONS = ("Args:", "Attributes:", "Raises:", "Returns:", "Yields:")
MAX_SIGNATURE_WIDTH = 100
DOCUMENTED_NAMES = {entry.name for page in PAGES.values() for entry in page.entries}
VARIADIC_PREFIXES = {inspect.Parameter.VAR_POSITIONAL: "*", inspect.Parameter.VAR_KEYWORD: "**"}


def render_pages() -> dict[str, str]:
    """Return the contents of each page by file name."""
    pages = {f"{name}.md": _render_page(page) for name, page in PAGES.items()}
    rows = "".join(
        f"| [{page.title}]({name}.md) | {', '.join(_list_tasks(page))} |\n"
        for name, page in PAGES.items()
    )
    pages["index.md"] = (
        f"# Python API\n\n{NOTICE}\n\n"
        "Start with [`execute`](core.md#execute), [`span`](core.md#span) and "
        "[`attach`](core.md#attach). "
        "[Exceptions](../exceptions.md) shows the exception hierarchy, and "
        "[Compatibility](../compatibility.md) covers the names of earlier releases.\n\n"
        f"| Page | Contents |\n| --- | --- |\n{rows}"
    )
    return pages


def _list_tasks(page: Page) -> list[str]:
    first, *others = page.sections
    return [first, *(heading[0].lower() + heading[1:] for heading in others)]


def _render_page(page: Page) -> str:
    blocks = [f"# {page.title}", NOTICE]
    if page.module is not None:
        blocks += _markdown(inspect.getdoc(importlib.import_module(page.module)))
    if page.extra:
        blocks.append(f"Requires the `{page.extra}` [extra](../../start/install.md).")
    for heading, entries in page.sections.items():
        blocks.append(f"## {heading}")
        for entry in entries:
            blocks += _render_entry(entry)
    return "\n\n".join(blocks) + "\n"


def _render_entry(entry: Entry) -> Iterator[str]:
    module = importlib.import_module(entry.module)
    if entry.name not in getattr(module, "__all__", ()):
        raise ValueError(f"{entry.name} is in the API reference; add it to {entry.module}.__all__")
    value = getattr(module, entry.name)
    qualified_name = f"{entry.module}.{entry.name}"

    yield f"### `{entry.name}`"
    if inspect.isclass(value):
        signature = _signature(qualified_name, value) if entry.constructor else None
        yield _python_block(signature or f"class {qualified_name}")
        yield from _markdown(inspect.getdoc(value))
        yield from _render_members(entry, value)
    elif inspect.isroutine(value):
        yield _python_block(_signature(qualified_name, value) or qualified_name)
        yield from _markdown(inspect.getdoc(value))
    else:
        yield _python_block(_describe_constant(qualified_name, value))
        yield from _markdown(_constant_doc(entry.module, entry.name))


def _describe_constant(name: str, value: Any) -> str:
    """Return a constant's name, with its choices or its signature if it has them."""
    if get_origin(value) is Literal:
        return f"{name} = Literal[{', '.join(map(repr, get_args(value)))}]"
    if callable(value) and type(value).__module__.startswith("heliograph"):
        return _signature(name, value) or name
    return name


def _render_members(entry: Entry, cls: type) -> Iterator[str]:
    bases = [base for base in cls.__mro__ if base.__module__.startswith("heliograph")]
    initializer = next((vars(base)["__init__"] for base in bases if "__init__" in vars(base)), None)
    if entry.constructor and initializer is not None and initializer is not object.__init__:
        yield from _markdown(inspect.cleandoc(initializer.__doc__ or ""))

    fields: dict[str, str] = {}
    properties: dict[str, str] = {}
    methods: dict[str, Any] = {}
    for base in reversed(bases):
        fields |= _attribute_docs(base)
        for name, member in vars(base).items():
            if isinstance(member, property | cached_property):
                properties[name] = inspect.getdoc(member) or ""
            elif inspect.isfunction(member) or isinstance(member, classmethod | staticmethod):
                methods[name] = getattr(cls, name)
    if entry.members is not None:
        if unknown := set(entry.members) - fields.keys() - properties.keys() - methods.keys():
            raise ValueError(f"{entry.name} has no documented member {min(unknown)}")
        properties = {name: properties[name] for name in entry.members if name in properties}
        methods = {name: methods[name] for name in entry.members if name in methods}

    attributes = fields | properties
    items = [f"- `{name}`: {_inline(doc)}" for name, doc in attributes.items() if _show(name, doc)]
    if items:
        has_section = "Attributes:" in (inspect.getdoc(cls) or "")
        yield "**Other attributes:**" if has_section else "**Attributes:**"
        yield "\n".join(items)
    for name, method in methods.items():
        doc = inspect.getdoc(method)
        if _show(name, doc):
            yield f"#### `{entry.name}.{name}`"
            yield _python_block(_signature(name, method) or name)
            yield from _markdown(doc)


def _python_block(code: str) -> str:
    # The page tests run `python` blocks. `py` is highlighted in the same way, but isn't run.
    return f"```py\n{code}\n```"


def _show(name: str, doc: str | None) -> bool:
    return bool(doc) and not name.startswith("_") and ":meta private:" not in str(doc)


def _signature(name: str, value: Any) -> str | None:
    """Return the signature without its aliases, or None if it isn't meant to be called."""
    if getattr(value, "_is_protocol", False) or hasattr(value, "__members__"):
        return None
    try:
        signature = inspect.signature(value)
    except (TypeError, ValueError):
        return None
    kinds = [parameter.kind for parameter in signature.parameters.values()]
    if inspect.isclass(value) and kinds == list(VARIADIC_PREFIXES):
        # The class passes all its arguments on to a base class.
        candidates = [inspect.signature(base.__init__) for base in value.__mro__]
        signature = max(candidates, key=lambda candidate: len(candidate.parameters))

    module_name = _defining_module(value)
    parameters: list[str] = []
    for parameter in signature.parameters.values():
        if parameter.name == "self" or parameter.name.startswith("_"):
            continue
        if isinstance(parameter.default, Alias):
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not any(p[0] == "*" for p in parameters):
            parameters.append("*")
        parameters.append(_parameter(parameter, module_name))
    keyword = "async def" if inspect.iscoroutinefunction(value) else "def"
    head = f"{'class' if inspect.isclass(value) else keyword} {name}("
    tail = ")"
    if isinstance(signature.return_annotation, str) and not inspect.isclass(value):
        tail += f" -> {_expand_type_aliases(signature.return_annotation, module_name)}"
    text = head + ", ".join(parameters) + tail
    if len(text) > MAX_SIGNATURE_WIDTH:
        text = head + "\n" + "".join(f"    {parameter},\n" for parameter in parameters) + tail
    return text


def _defining_module(value: Any) -> str:
    """Return the module in which the annotations of a callable were written."""
    if not inspect.isclass(value):
        return str(inspect.unwrap(value).__module__)
    initializers = [base for base in value.__mro__ if "__init__" in vars(base)]
    with_arguments = max(
        initializers, key=lambda base: len(inspect.signature(base.__init__).parameters)
    )
    return with_arguments.__module__ if with_arguments is not object else value.__module__


def _expand_type_aliases(annotation: str, module_name: str) -> str:
    """Replace the type aliases that have no entry in the reference with their definitions."""

    def expand(match: re.Match[str]) -> str:
        name = match[0]
        if name in DOCUMENTED_NAMES or name.startswith("'") or name == "Nanoseconds":
            return name
        origin, original_name = _follow_imports(module_name, name)
        for statement in ast.walk(ast.Module(_parse(origin), [])):
            match statement:
                case ast.AnnAssign(ast.Name(target), ast.Name("TypeAlias"), ast.expr() as value):
                    if target == original_name:
                        is_quoted = isinstance(value, ast.Constant)
                        definition = ast.literal_eval(value) if is_quoted else ast.unparse(value)
                        return _expand_type_aliases(definition, origin)
        return original_name

    # Match string literals too, so that the words in them are skipped.
    return re.sub(r"'[^']*'|(?<![\w.])[A-Z]\w*", expand, annotation)


def _follow_imports(module_name: str, name: str) -> tuple[str, str]:
    """Return the module of heliograph that defines a name, and the name that it has there."""
    for statement in ast.walk(ast.Module(_parse(module_name), [])):
        if isinstance(statement, ast.ImportFrom) and statement.module:
            for imported in statement.names:
                if (imported.asname or imported.name) != name:
                    continue
                if statement.module.startswith("heliograph"):
                    return _follow_imports(statement.module, imported.name)
                return module_name, imported.name
    return module_name, name


def _parameter(parameter: inspect.Parameter, module_name: str) -> str:
    text = VARIADIC_PREFIXES.get(parameter.kind, "") + parameter.name
    if isinstance(parameter.annotation, str):
        text += f": {_expand_type_aliases(parameter.annotation, module_name)}"
    if parameter.default is not parameter.empty and parameter.default is not REQUIRED:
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
            yield _example_block(textwrap.dedent(block).strip("\n"))
        else:
            yield block.rstrip()


def _example_block(example: str) -> str:
    try:
        ast.parse(example)
    except SyntaxError:  # a diagram or sample output
        return f"```text\n{example}\n```"
    return _python_block(example)


def _inline(text: str) -> str:
    return " ".join(text.split())


def _attribute_docs(cls: type) -> dict[str, str]:
    for statement in _parse(cls.__module__):
        if isinstance(statement, ast.ClassDef) and statement.name == cls.__name__:
            return _assignment_docs(statement.body)
    return {}


def _constant_doc(module_name: str, name: str) -> str:
    """Return the string below a constant, following imports to the module that defines it."""
    origin, original_name = _follow_imports(module_name, name)
    return _assignment_docs(_parse(origin)).get(original_name, "")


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
