# SPDX-License-Identifier: Apache-2.0
"""Symbol tables and import resolution for static analysis of Python source.

Nothing is imported or executed. `read` parses the files, `Project` resolves imports to modules,
and a `Scope` records what each name in a module, class or function is bound to.
"""

from __future__ import annotations

import ast
import itertools
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from heliograph._util.files.directories import files_below

_MAX_DEPTH: Final = 300  # traversal uses two or three stack frames per AST level


@dataclass(frozen=True, slots=True)
class Unreadable:
    """A file that can't be read or parsed as Python."""

    file: str
    line: int
    column: int
    reason: str


@dataclass(frozen=True, slots=True)
class Import:
    """What an import statement binds a name to."""

    module: str
    level: int
    """Number of leading dots."""
    name: str | None
    """The name imported from the module, or None for the module itself."""


@dataclass(slots=True, eq=False)
class Scope:
    """The names bound in a module, class or function."""

    module: Module
    parent: Scope | None = None
    is_class: bool = False
    bases: tuple[ast.expr, ...] = ()
    """The base classes of a class."""
    bindings: dict[str, list[Binding]] = field(default_factory=dict)
    """All the values that each name is bound to anywhere in the scope."""
    targets: dict[str, set[ast.expr]] = field(default_factory=dict)
    """The assignment and loop targets that bind each name."""
    global_names: set[str] = field(default_factory=set)
    modified: set[str] = field(default_factory=set)
    """The names that are changed in place, as with `+=`, so their bindings may be partial."""
    annotations: dict[str, ast.expr] = field(default_factory=dict)
    stars: list[Import] = field(default_factory=list)
    """The scope's `from x import *` statements."""
    children: dict[ast.AST, Scope] = field(default_factory=dict)
    """The scopes of the classes and functions in this one."""

    def bind(self, name: str, value: Binding) -> None:
        """Add a possible value for a name."""
        self.bindings.setdefault(name, []).append(value)

    def enclosing_class(self) -> Scope | None:
        """Return the nearest class scope, which may be this scope."""
        scope: Scope | None = self
        while scope is not None and not scope.is_class:
            scope = scope.parent
        return scope


@dataclass(frozen=True, slots=True, eq=False)
class Local:
    """An expression that is evaluated in a different scope than the one it is bound in.

    For example, `self.x = y` binds `x` in the class, but `y` is resolved in the method.
    """

    value: ast.expr
    scope: Scope


type Binding = ast.expr | Import | Local | Scope | None
"""An expression, an import, a class, or None for a value that can't be resolved."""


class Module:
    """A parsed file with its top-level scope and the names it can be imported by."""

    def __init__(self, file: str, path: Path, root: Path, tree: ast.Module) -> None:
        """Build the scopes of a parsed file. `root` is the directory being scanned."""
        self.file = file
        self.path = path
        self.tree = tree
        self.scope: Scope = Scope(self)
        binder = _Binder(self.scope, None)
        for statement in tree.body:
            binder.visit(statement)
        package = path.parent
        while (package / "__init__.py").exists():
            package = package.parent
        parts = [*path.parent.parts, *(() if path.stem == "__init__" else (path.stem,))]
        # Any directory above the outermost regular package may be a namespace package.
        outer_directories = [parent for parent in package.parents if parent.is_relative_to(root)]
        self.names: set[str] = {
            ".".join(parts[len(base.parts) :])
            for base in (package, *outer_directories, root, root.parent)
            if path.is_relative_to(base)
        }


class Project:
    """An index of the scanned modules, for resolving imports."""

    def __init__(self, modules: Iterable[Module]) -> None:
        self._by_name: dict[str, list[Module]] = {}
        self._by_path: dict[Path, Module] = {}
        for module in modules:
            self._by_path[module.path] = module
            for name in module.names:
                self._by_name.setdefault(name, []).append(module)

    def find(self, name: str, level: int, importer: Module) -> Module | None:
        """Resolve an import to a module, or return None if that module wasn't scanned.

        `level` is the number of leading dots. `name` is empty for `from . import x`.
        """
        if level:
            parents = importer.path.parents
            parent = parents[min(level, len(parents)) - 1]
            return self._find_module_at(parent.joinpath(*filter(None, name.split("."))))
        candidates = self._by_name.get(name, ())
        return max(
            candidates,
            key=lambda module: _common_prefix_length(module.path, importer.path),
            default=None,
        )

    def submodule(self, package: Module, name: str) -> Module | None:
        """Return a package's submodule, or None if it doesn't exist or wasn't scanned."""
        if package.path.stem != "__init__":
            return None
        return self._find_module_at(package.path.parent / name)

    def _find_module_at(self, stem: Path) -> Module | None:
        module = self._by_path.get(stem.parent / f"{stem.name}.py")
        return module or self._by_path.get(stem / "__init__.py")


def _common_prefix_length(one: Path, other: Path) -> int:
    """Count the leading path components in common, to pick the nearest module with a name."""
    pairs = zip(one.parts, other.parts, strict=False)
    return sum(1 for _ in itertools.takewhile(lambda pair: pair[0] == pair[1], pairs))


# --- files ---


def read(paths: Iterable[str | Path]) -> tuple[list[Module], list[Unreadable]]:
    """Parse files and directories, returning the modules and the files that failed to parse.

    Hidden directories, virtual environments and directories of installed or built packages are
    skipped.
    """
    modules: list[Module] = []
    unreadable: list[Unreadable] = []
    seen: set[Path] = set()
    for root, path in _iter_source_files(paths):
        resolved = path.resolve()
        if resolved in seen:
            continue
        seen.add(resolved)
        try:
            tree = ast.parse(path.read_bytes(), filename=str(path))
            _check_depth(tree)
            modules.append(Module(str(path), resolved, root.resolve(), tree))
        except SyntaxError as error:
            position = (error.lineno or 1, error.offset or 1)
            unreadable.append(Unreadable(str(path), *position, error.msg))
        except (ValueError, OSError) as error:  # a null byte, or an unreadable file
            unreadable.append(Unreadable(str(path), 1, 1, str(error)))
        except RecursionError:  # this message and the next vary by Python version
            unreadable.append(Unreadable(str(path), 1, 1, "nested too deeply"))
        except MemoryError:
            message = "too large or too deeply nested to be read"
            unreadable.append(Unreadable(str(path), 1, 1, message))
    return modules, unreadable


def _check_depth(tree: ast.AST) -> None:
    """Reject a tree that is deep enough to overflow the stack when traversed."""
    level: list[ast.AST] = [tree]
    for _ in range(_MAX_DEPTH):
        level = [child for node in level for child in ast.iter_child_nodes(node)]
        if not level:
            return
    msg = "nested too deeply"
    raise ValueError(msg)


def _iter_source_files(paths: Iterable[str | Path]) -> Iterator[tuple[Path, Path]]:
    """Yield (root, file) pairs, where `root` is a possible base for the file's module name."""
    for path in map(Path, paths):
        if path.is_dir():
            for file in files_below(path, "*.py"):
                yield path, file
        elif path.exists():
            yield path.parent, path
        else:
            msg = f"no such file or directory: {path}"
            raise FileNotFoundError(msg)


# --- names ---


class _Binder(ast.NodeVisitor):
    """Records the bindings of a scope, creating child scopes for classes and functions."""

    def __init__(self, scope: Scope, self_name: str | None) -> None:
        self._scope = scope
        self._self_name = self_name
        """The name of the enclosing method's first parameter, usually `self`."""

    def visit_Assign(self, node: ast.Assign) -> None:
        for target in node.targets:
            self._bind(target, node.value)
        self.visit(node.value)

    def visit_AnnAssign(self, node: ast.AnnAssign) -> None:
        if isinstance(node.target, ast.Name):
            self._scope.annotations[node.target.id] = node.annotation
        if node.value is not None:
            self._bind(node.target, node.value)
            self.visit(node.value)

    def visit_AugAssign(self, node: ast.AugAssign) -> None:
        if (variable := self._find_variable(node.target)) is not None:
            scope, name = variable
            scope.bind(name, None)
            scope.modified.add(name)
        self.visit(node.value)

    def visit_NamedExpr(self, node: ast.NamedExpr) -> None:
        self._bind(node.target, node.value)
        self.visit(node.value)

    def visit_For(self, node: ast.For) -> None:
        self._bind_each(node.target, node.iter)
        self.generic_visit(node)

    def visit_AsyncFor(self, node: ast.AsyncFor) -> None:
        self._bind(node.target, None)
        self.generic_visit(node)

    def visit_comprehension(self, node: ast.comprehension) -> None:
        self._bind_each(node.target, node.iter)
        self.generic_visit(node)

    def visit_withitem(self, node: ast.withitem) -> None:
        if node.optional_vars is not None:
            # Most context managers return themselves.
            self._bind(node.optional_vars, node.context_expr)
        self.visit(node.context_expr)

    def visit_Global(self, node: ast.Global) -> None:
        self._scope.global_names.update(node.names)

    def visit_Import(self, node: ast.Import) -> None:
        for alias in node.names:
            first = alias.name.split(".", 1)[0]
            imported = alias.name if alias.asname else first
            self._scope.bind(alias.asname or first, Import(imported, 0, None))

    def visit_ImportFrom(self, node: ast.ImportFrom) -> None:
        for alias in node.names:
            imported = Import(node.module or "", node.level, alias.name)
            if alias.name == "*":
                self._scope.stars.append(imported)
            else:
                self._scope.bind(alias.asname or alias.name, imported)

    def visit_ClassDef(self, node: ast.ClassDef) -> None:
        inner = Scope(self._scope.module, self._scope, is_class=True, bases=tuple(node.bases))
        self._scope.children[node] = inner
        self._scope.bind(node.name, inner)
        for expression in (*node.decorator_list, *node.bases):
            self.visit(expression)
        binder = _Binder(inner, None)
        for statement in node.body:
            binder.visit(statement)

    def visit_FunctionDef(self, node: ast.FunctionDef) -> None:
        self._bind_function(node)

    def visit_AsyncFunctionDef(self, node: ast.AsyncFunctionDef) -> None:
        self._bind_function(node)

    def _bind_function(self, node: ast.FunctionDef | ast.AsyncFunctionDef) -> None:
        self._scope.bind(node.name, None)
        for expression in node.decorator_list:
            self.visit(expression)
        positional = [*node.args.posonlyargs, *node.args.args]
        is_method = self._scope.is_class and bool(positional)
        self_name = positional[0].arg if is_method else self._self_name
        binder = _Binder(self._enter(node, node.args), self_name)
        for statement in node.body:
            binder.visit(statement)

    def visit_Lambda(self, node: ast.Lambda) -> None:
        _Binder(self._enter(node, node.args), self._self_name).visit(node.body)

    def _enter(self, node: ast.AST, arguments: ast.arguments) -> Scope:
        """Create a function's scope, with its parameters bound to unknown values."""
        inner = Scope(self._scope.module, self._scope)
        self._scope.children[node] = inner
        for argument in ast.walk(arguments):
            if isinstance(argument, ast.arg):
                inner.bind(argument.arg, None)
                if argument.annotation is not None:
                    inner.annotations[argument.arg] = argument.annotation
        for default in (*arguments.defaults, *filter(None, arguments.kw_defaults)):
            self.visit(default)
        return inner

    def _bind_each(self, target: ast.expr, iterable: ast.expr) -> None:
        """Bind a loop variable to each element of a literal, or else to an unknown value."""
        if isinstance(iterable, ast.Tuple | ast.List | ast.Set):
            for element in iterable.elts:
                self._bind(target, element)
        else:
            self._bind(target, None)

    def _find_variable(self, target: ast.expr) -> tuple[Scope, str] | None:
        """Return the scope and name of `x` or `self.x`. Other targets are not tracked."""
        match target:
            case ast.Name(id=name) if name in self._scope.global_names:
                return self._scope.module.scope, name
            case ast.Name(id=name):
                return self._scope, name
            case ast.Attribute(value=ast.Name(id=owner), attr=name) if owner == self._self_name:
                enclosing = self._scope.enclosing_class()
                assert enclosing is not None  # `_self_name` is only set inside methods
                return enclosing, name
            case _:
                return None

    def _bind(self, target: ast.expr, value: ast.expr | None) -> None:
        if (variable := self._find_variable(target)) is not None:
            scope, name = variable
            scope.targets.setdefault(name, set()).add(target)
            if value is None or scope is self._scope:
                scope.bind(name, value)
            else:
                scope.bind(name, Local(value, self._scope))
        elif isinstance(target, ast.Tuple | ast.List):
            values: list[ast.expr | None] = [None] * len(target.elts)
            if isinstance(value, ast.Tuple | ast.List) and len(value.elts) == len(target.elts):
                values = list(value.elts)
            for inner_target, inner_value in zip(target.elts, values, strict=True):
                self._bind(inner_target, inner_value)
        elif isinstance(target, ast.Starred):
            self._bind(target.value, None)
