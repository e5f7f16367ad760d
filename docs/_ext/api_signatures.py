# SPDX-License-Identifier: Apache-2.0
"""Prepare signatures for autodoc: readable defaults, and no internals."""

from __future__ import annotations

import inspect
import re
from datetime import timedelta
from inspect import Parameter
from typing import Any, get_type_hints

from sphinx.application import Sphinx
from sphinx.pycode import ModuleAnalyzer

# Internal parameters and attributes, by function or class.
UNLISTED = {
    "Aggregate": {"workers"},
    "ImpossibleValueError": {"again"},
    "Network": {"chance"},
    "PollGroup": {"follows"},
    "AttributeLimits": {"messages"},
    "Receiver": {"intake"},
    "SimulatedNode": {"core", "judged", "persisted"},
    "UndecodedError": {"again"},
    "Unit": {"operation"},
    "awrite": {"origin"},
    "encode": {"within"},
    "read": {"origin"},
    "write": {"origin"},
}


class SourceText(str):
    """A default value that is displayed without quotes."""

    __slots__ = ()
    __repr__ = str.__str__


def simplify_signature(_app: Sphinx, value: Any, _is_bound: bool) -> None:
    """Remove private parameters, and replace unreadable defaults."""
    function = getattr(value, "__func__", value)
    if not inspect.isfunction(function):
        if type(value).__module__.startswith("heliograph") and not inspect.isclass(value):
            value.__annotations__ = get_type_hints(value.__call__)  # such as `holding_register`
        return
    hide_overloads(function.__module__)
    function.__annotations__ = inspect.unwrap(function).__annotations__
    signature = inspect.signature(function)
    parameters = []
    for index, (name, parameter) in enumerate(signature.parameters.items()):
        if index > 0 and name.startswith("_"):
            continue
        if name in find_unlisted(function):
            continue
        if is_duration(parameter):
            function.__annotations__[name] = timedelta | get_type_hints(function)[name]
        parameters.append(parameter.replace(default=readable_default(parameter)))
    function.__signature__ = signature.replace(parameters=parameters)


def find_unlisted(value: object) -> set[str]:
    """Return the names to omit from the entry of a function or a class."""
    owner = getattr(value, "__qualname__", "").removesuffix(".__init__")
    return UNLISTED.get(owner, set())


def remove_unlisted_descriptions(
    _app: Sphinx, _what: str, _name: str, value: object, _options: object, lines: list[str]
) -> None:
    """Remove the unlisted names, with their continuation lines, from a docstring's sections."""
    for name in find_unlisted(value):
        description = rf"\n {{4}}{name}: .*(\n {{8}}.*)*"
        lines[:] = re.sub(description, "", "\n".join(lines)).split("\n")


def hide_overloads(module_name: str) -> None:
    """Make autodoc show one signature per function, instead of one for each overload."""
    if module_name.startswith("heliograph"):
        analyzer = ModuleAnalyzer.for_module(module_name)
        analyzer.analyze()
        analyzer.overloads.clear()


def is_duration(parameter: Parameter) -> bool:
    """Return whether a parameter takes either a `timedelta` or a number."""
    return str(parameter.annotation).startswith(("Nanoseconds", "Seconds"))


def readable_default(parameter: Parameter) -> object:
    """Return the default to display: a literal, a `timedelta` or an ellipsis."""
    default = parameter.default
    if default is Parameter.empty:
        return Parameter.empty
    if is_duration(parameter) and isinstance(default, int | float):
        seconds = default if parameter.annotation == "Seconds" else default / 1e9
        return SourceText(f"timedelta(seconds={seconds:g})")
    if isinstance(default, int | float | str | bytes | None) or default == ():
        return default
    return SourceText("...")


def list_public_bases(
    _app: Sphinx, _name: str, error: type, _options: object, bases: list[type]
) -> None:
    """Show an exception's nearest public base class, and the built-in one that catches it."""
    public = [base for base in error.__mro__[1:] if not base.__name__.startswith("_")]
    built_in = next(base for base in public if base.__module__ == "builtins")
    direct = [base for base in bases if base in public]
    bases[:] = dict.fromkeys([public[0], *direct, built_in])


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("autodoc-process-bases", list_public_bases)
    app.connect("autodoc-before-process-signature", simplify_signature)
    # This must run before napoleon converts the sections.
    app.connect("autodoc-process-docstring", remove_unlisted_descriptions, priority=300)
