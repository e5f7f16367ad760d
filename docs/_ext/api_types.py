# SPDX-License-Identifier: Apache-2.0
"""Make heliograph's annotations resolvable during the build.

Otherwise, autodoc only has a type's bare name, and can't tell which `Span` or `Mapping` it is.
"""

from __future__ import annotations

import ast
import inspect
import pkgutil
import re
from annotationlib import Format
from collections.abc import Iterable
from contextlib import suppress
from importlib import import_module
from types import ModuleType, SimpleNamespace
from typing import Any, get_type_hints

from sphinx.application import Sphinx

import heliograph

# Signatures show these type aliases by name, and spell out all others. `autodoc_type_aliases` would
# fail for an alias inside another type, such as `list[Term]`.
NAMED_ALIASES = {
    "Handler": "heliograph.typing",
    "Nanoseconds": "heliograph.partisan._protocol.time_units",
    "ObjectType": "heliograph.modboss",
    "Observer": "heliograph.typing",
    "Seconds": "heliograph.partisan._limits",
    "Term": "heliograph.erlang",
}
PUBLIC_CLASS = re.compile(r"^@set_module\(.*?^class (\w+)", re.MULTILINE | re.DOTALL)


def resolve_types(_app: Sphinx) -> None:
    """Define the names that only annotations use, and evaluate the type aliases."""
    names = [module.name for module in pkgutil.walk_packages(heliograph.__path__, "heliograph.")]
    modules = {name: import_module(name) for name in names if not name.endswith("__main__")}
    pending = dict(modules)
    for name in modules:
        run_type_checking_blocks(name, pending)
    for module in modules.values():
        restore_classes(module)

    for name, module_name in NAMED_ALIASES.items():
        # The alias's own entry needs the original, where it is defined and where it is listed.
        importers = [
            module
            for module in modules.values()
            if module.__name__ != module_name and name not in inspect.get_annotations(module)
        ]
        stand_in = type(name, (), {"__module__": module_name})
        rebind(name, getattr(modules[module_name], name), stand_in, importers)

    for module in modules.values():
        for name, annotation in inspect.get_annotations(module).items():
            if annotation == "TypeAlias":
                # The quoted parts of an alias only have a meaning in its own module.
                alias = getattr(module, name)
                holder = SimpleNamespace(__annotations__={name: alias})
                namespace = vars(module) | {name: Any}  # an alias may be recursive
                with suppress(NameError, TypeError):
                    rebind(name, alias, get_type_hints(holder, namespace)[name], modules.values())


def restore_classes(module: ModuleType) -> None:
    """Undo `set_module`, because autodoc reads attributes' docstrings from a class's module."""
    for name in PUBLIC_CLASS.findall(inspect.getsource(module)):
        cls = getattr(module, name)
        cls.__annotations__ = inspect.get_annotations(cls, format=Format.STRING)
        cls.__module__ = module.__name__


def rebind(name: str, old: object, new: object, modules: Iterable[ModuleType]) -> None:
    """Replace a name's value in each module that has imported it."""
    for module in modules:
        if vars(module).get(name) is old:
            setattr(module, name, new)


def run_type_checking_blocks(module_name: str, pending: dict[str, ModuleType]) -> None:
    """Run a pending module's `if TYPE_CHECKING:` blocks, after those that they import from."""
    module = pending.pop(module_name, None)
    if module is None or "TYPE_CHECKING" not in vars(module):
        return
    for block in ast.parse(inspect.getsource(module)).body:
        match block:
            case ast.If(test=ast.Name("TYPE_CHECKING")):
                for statement in block.body:
                    if isinstance(statement, ast.ImportFrom):
                        run_type_checking_blocks(statement.module, pending)
                    # Some types only exist in stubs. Sphinx warns if a signature needs one.
                    with suppress(ImportError, TypeError):
                        exec(ast.unparse(statement), vars(module))  # noqa: S102 - our own source


def setup(app: Sphinx) -> None:
    """Register the hook."""
    app.connect("builder-inited", resolve_types)
