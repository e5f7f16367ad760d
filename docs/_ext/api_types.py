# SPDX-License-Identifier: Apache-2.0
"""Make heliograph's annotations resolvable during the build.

Otherwise, autodoc only has a type's bare name, and can't tell which `Span` or `Mapping` it is.
"""

from __future__ import annotations

import ast
import inspect
import pkgutil
import re
import sys
from annotationlib import Format, call_evaluate_function
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib import import_module
from types import ModuleType, SimpleNamespace
from typing import Any, TypeAliasType, get_type_hints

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
        resolve_lazy_imports(module)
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
        for name, value in list(vars(module).items()):
            if isinstance(value, TypeAliasType) and value.__module__ in modules:
                setattr(module, name, spell_out(value))

    for module in modules.values():
        for name, source in find_annotated_aliases(module):
            # An alias may contain those above, or quoted parts that only its module can resolve.
            holder = SimpleNamespace(__annotations__={name: source})
            namespace = vars(module) | {name: Any}  # an alias may be recursive
            with suppress(NameError, TypeError):
                value = get_type_hints(holder, namespace)[name]
                rebind(name, getattr(module, name), value, modules.values())


def find_annotated_aliases(module: ModuleType) -> Iterator[tuple[str, str]]:
    """Yield the name and the source of each alias that is annotated with `TypeAlias`."""
    if "TypeAlias" not in vars(module):
        return
    for statement in ast.parse(inspect.getsource(module)).body:
        match statement:
            case ast.AnnAssign(ast.Name(name), ast.Name("TypeAlias"), ast.expr() as value):
                yield name, ast.unparse(value)


def resolve_lazy_imports(module: ModuleType) -> None:
    """Replace a module's lazy names with their values, so that aliases among them are found."""
    for name in list(vars(module)):
        with suppress(ImportError):  # such as a module of another platform
            setattr(module, name, getattr(module, name))


def spell_out(alias: TypeAliasType, enclosing: tuple[TypeAliasType, ...] = ()) -> object:
    """Return the value of a `type` statement, with the aliases inside it replaced too."""
    if alias in enclosing:  # it is recursive
        return Any
    source = call_evaluate_function(alias.evaluate_value, Format.STRING)
    code = compile(source, alias.__name__, "eval")
    namespace = vars(sys.modules[alias.__module__]).copy()
    namespace |= {parameter.__name__: parameter for parameter in alias.__type_params__}
    for name in code.co_names:
        if isinstance(inner := namespace.get(name), TypeAliasType):
            namespace[name] = spell_out(inner, (*enclosing, alias))
    return eval(code, namespace)  # noqa: S307 - our own source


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
