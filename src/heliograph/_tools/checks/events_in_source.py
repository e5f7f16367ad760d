# SPDX-License-Identifier: Apache-2.0
"""Static analysis that finds where Python source emits events and attaches handlers.

The analysis recognizes:

*   `execute`, `span`, `traced`, `Event` and `Span`, under any imported name;
*   the methods of a `Telemetry`, and measurements added to a `Poller`;
*   handles that one module defines and another uses, as with generated event modules;
*   handlers attached with `attach`, `attach_many`, `on` or `heliograph.stream.events`.

Event names are resolved through constants, instance and class attributes, concatenation,
f-strings, conditional expressions and loops over literals, across all scanned modules. Parts of a
name that can't be resolved become `*`. The analysis doesn't follow control flow, so a variable that
is assigned more than once and an attribute of an instance also have the alternative `*`, which
makes their other values mere candidates.

Defining or comparing a handle doesn't count as emitting its event, and neither does passing it
directly to a function that attaches a handler. Any other use of the handle, in any module, does.
"""

from __future__ import annotations

import ast
import itertools
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Final, Literal

from heliograph._tools.checks.python_modules import Binding, Import, Local, Module, Project, Scope
from heliograph.catalog._standard_names import SPAN_EVENTS

_ATTACH_FUNCTIONS: Final = frozenset({"attach", "attach_many", "on"})
_API: Final = frozenset(
    {"execute", "span", "traced", "Event", "Span", "Telemetry", "default", *_ATTACH_FUNCTIONS}
)
_STREAM: Final = ("heliograph.stream", "events")
_POLLER: Final = ("heliograph.poller", "Poller")
_METHODS: Final = {
    "execute": "execute",
    "span": "span",
    "traced": "traced",
    "event": "Event",
    "spanning": "Span",
    **{name: name for name in _ATTACH_FUNCTIONS},
}
"""Maps each dispatcher method to the equivalent module-level function or class."""

# Arbitrary limits that bound the analysis, well above what real code needs.
_MAX_ALTERNATIVES: Final = 64
_MAX_DEPTH: Final = 50

_ASSIGNMENTS: Final = (ast.Assign, ast.AnnAssign)

type _Kind = Literal["event", "span", "handler"]


@dataclass(frozen=True, slots=True)
class Execution:
    """A call site that emits an event, opens a span or attaches a handler."""

    name: str
    """The event name or span prefix, with `*` for the parts that couldn't be resolved."""
    kind: _Kind
    file: str
    line: int
    column: int
    used: bool = True
    """False if the call site only defines a handle, which emits nothing."""
    certain: bool = True
    """False if the name is only a candidate, such as a default that a subclass may override."""

    @property
    def dynamic(self) -> bool:
        """Whether part of the name is only known at run time."""
        return "*" in self.name


def executions(modules: Sequence[Module]) -> list[Execution]:
    """Return all call sites that emit, open a span or attach a handler, sorted by location."""
    evaluator = _Evaluator(Project(modules))
    sites = {site for module in modules for site in _ModuleReader(evaluator, module).run()}
    return sorted(sites, key=lambda site: (site.file, site.line, site.column, site.name, site.kind))


# --- abstract values of expressions ---


@dataclass(frozen=True, slots=True)
class _PossibleStrings:
    alternatives: frozenset[str]


@dataclass(frozen=True, slots=True)
class _Handle:
    kind: _Kind
    names: frozenset[str]


@dataclass(frozen=True, slots=True)
class _Api:
    """A heliograph function or class, or an equivalent method.

    `Poller.add` has the name `poll`.
    """

    name: str


@dataclass(frozen=True, slots=True)
class _Dispatcher:
    """An instance of `Telemetry`."""


@dataclass(frozen=True, slots=True)
class _Poller:
    """An instance of `Poller`."""


@dataclass(frozen=True, slots=True)
class _Instance:
    """An instance of a class whose source was scanned."""

    class_scope: Scope


@dataclass(frozen=True, slots=True)
class _Unscanned:
    """An imported module, or a member of one, whose source wasn't scanned."""

    name: str
    importer: Module


type _Value = (
    _PossibleStrings
    | _Handle
    | _Api
    | _Dispatcher
    | _Poller
    | _Instance
    | _Unscanned
    | Module
    | Scope
    | None
)
"""What an expression may evaluate to.

None means that the analysis can't tell, which includes circular and too deeply nested definitions.
A `Scope` stands for a class.
"""

_ANYTHING: Final = frozenset({"*"})


def _get_alternatives(value: _Value) -> frozenset[str]:
    return value.alternatives if isinstance(value, _PossibleStrings) else _ANYTHING


def _merge_alternatives(values: Sequence[_Value]) -> _Value:
    """Merge the possible values of a name or an expression into one abstract value."""
    if any(isinstance(value, _PossibleStrings) for value in values):
        joined = frozenset[str]().union(*map(_get_alternatives, values))
        return _PossibleStrings(joined if len(joined) <= _MAX_ALTERNATIVES else _ANYTHING)
    handles = [value for value in values if isinstance(value, _Handle)]
    if handles:
        return _Handle(
            handles[0].kind, frozenset[str]().union(*(handle.names for handle in handles))
        )
    for value in values:
        if isinstance(value, _Api | _Dispatcher | _Poller):  # the others are fallbacks
            return value
    return next((value for value in reversed(values) if value is not None), None)


def _allow_other_strings(value: _Value) -> _Value:
    """Add the alternative `*` to a string that may have a different value at run time."""
    if isinstance(value, _PossibleStrings):
        return _PossibleStrings(value.alternatives | _ANYTHING)
    return value


def _concatenate_strings(parts: Sequence[frozenset[str]]) -> _PossibleStrings:
    count = 1
    for part in parts:
        count *= len(part)
    if count > _MAX_ALTERNATIVES:
        return _PossibleStrings(_ANYTHING)
    combinations = frozenset("".join(pieces) for pieces in itertools.product(*parts))
    varying_parts = [part for part in parts if len(part) > 1 and "*" not in part]
    if len(varying_parts) > 1:
        # The parts may vary together, as in a loop over pairs, so some combinations may not occur.
        combinations |= _ANYTHING
    return _PossibleStrings(combinations)


class _Evaluator:
    """Finds the possible values of expressions."""

    def __init__(self, project: Project) -> None:
        self._project: Project = project
        self._depth: int = 0
        self._cache: dict[tuple[Scope, str], _Value] = {}

    def evaluate(self, node: ast.expr, scope: Scope) -> _Value:
        """Return the abstract value of an expression, or None if it is unknown."""
        if self._depth >= _MAX_DEPTH:
            return None
        self._depth += 1
        try:
            return self._evaluate(node, scope)
        finally:
            self._depth -= 1

    def _evaluate(self, node: ast.expr, scope: Scope) -> _Value:
        match node:
            case ast.Constant(value=str() as text):
                return _PossibleStrings(frozenset({text}))
            case ast.JoinedStr(values=parts):
                return _concatenate_strings(
                    [_get_alternatives(self.evaluate(part, scope)) for part in parts]
                )
            case ast.FormattedValue(value=inner, format_spec=None, conversion=-1):
                return self.evaluate(inner, scope)
            case ast.BinOp(left=left, op=ast.Add(), right=right):
                sides = [self.evaluate(left, scope), self.evaluate(right, scope)]
                if not any(isinstance(side, _PossibleStrings) for side in sides):
                    return None
                return _concatenate_strings([_get_alternatives(side) for side in sides])
            case ast.IfExp(body=body, orelse=orelse):
                return _merge_alternatives(
                    [self.evaluate(body, scope), self.evaluate(orelse, scope)]
                )
            case ast.BoolOp(values=operands):
                return _merge_alternatives([self.evaluate(operand, scope) for operand in operands])
            case ast.NamedExpr(value=inner):
                return self.evaluate(inner, scope)
            case ast.Subscript(value=inner):
                value = self.evaluate(inner, scope)
                # The type arguments of a generic class don't affect the event name.
                return value if isinstance(value, _Api) else None
            case ast.Name(id=name):
                return self._lookup(name, scope)
            case ast.Attribute():
                return self._evaluate_attribute(node, scope)
            case ast.Call():
                return self._evaluate_call(node, scope)
            case _:
                return None

    def event_names(self, node: ast.Call, scope: Scope) -> frozenset[str]:
        """Return the possible values of a call's event name argument."""
        return self._possible_names(_find_argument(node, 0, "name", "prefix", "event"), scope)

    def attached_events(self, node: ast.Call, function: str, scope: Scope) -> frozenset[str]:
        """Return the possible names of the events that a handler is attached to."""
        events = _find_attached(node, function)
        if function == "attach":
            return self._possible_names(events, scope)
        return self._evaluate_items(events, scope)

    def _possible_names(self, argument: ast.expr | None, scope: Scope) -> frozenset[str]:
        value = None if argument is None else self.evaluate(argument, scope)
        return value.names if isinstance(value, _Handle) else _get_alternatives(value)

    def _evaluate_items(
        self, node: ast.expr, scope: Scope, expanding: tuple[str, ...] = ()
    ) -> frozenset[str]:
        """Return the possible items of a collection literal, or of a constant bound to one.

        `expanding` holds the constants that are being resolved, to stop at a self-reference.
        """
        match node:
            case ast.Tuple(elts=items) | ast.List(elts=items) | ast.Set(elts=items):
                names = [
                    self._evaluate_items(item.value, scope, expanding)
                    if isinstance(item, ast.Starred)
                    else self._events_of_span(item, scope) or self._possible_names(item, scope)
                    for item in items
                ]
                return frozenset[str]().union(*names)
            case ast.Name(id=name) if name not in expanding and len(expanding) < _MAX_DEPTH:
                match scope.bindings.get(name) or scope.module.scope.bindings.get(name):
                    case [ast.Tuple() | ast.List() | ast.Set() as literal]:
                        return self._evaluate_items(literal, scope, (*expanding, name))
        return self._events_of_span(node, scope) or _ANYTHING

    def _events_of_span(self, node: ast.expr, scope: Scope) -> frozenset[str]:
        """Return the events of a span's handle, or none for any other expression."""
        value = self.evaluate(node, scope)
        prefixes = value.names if isinstance(value, _Handle) and value.kind == "span" else ()
        return frozenset(f"{prefix}.{stage}" for prefix in prefixes for stage in SPAN_EVENTS)

    def _evaluate_call(self, node: ast.Call, scope: Scope) -> _Value:
        if _is_cast(node):
            return self.evaluate(node.args[1], scope)
        match self.evaluate(node.func, scope):
            case _Api(name="Telemetry" | "default"):
                return _Dispatcher()
            case _Api(name="Poller"):
                return _Poller()
            case _Api(name="Event"):
                return _Handle("event", self.event_names(node, scope))
            case _Api(name="Span"):
                return _Handle("span", self.event_names(node, scope))
            case Scope() as class_scope:
                return _Instance(class_scope)
            case _:
                return None

    def _evaluate_attribute(self, node: ast.Attribute, scope: Scope) -> _Value:
        name = node.attr
        match self.evaluate(node.value, scope):
            case _Handle(kind="span", names=prefixes) if name in SPAN_EVENTS:
                return _Handle("event", frozenset(f"{prefix}.{name}" for prefix in prefixes))
            case _Handle(names=names):
                return _PossibleStrings(names) if name in {"name", "prefix"} else None
            case _PossibleStrings() as enum_member if name == "value":
                return enum_member
            case _Dispatcher():
                return _method(name)
            case _Poller():
                return _Api("poll") if name == "add" else None
            case _Unscanned(name=package, importer=importer):
                return self._from_unscanned(package, name, importer)
            case Module() as module:
                return self._resolve_member(module, name)
            case _Instance(class_scope=class_scope):
                value = self._attribute_of_instance(class_scope, name)
                if value is None and class_scope.bases:  # the method may be inherited
                    return self._attribute_of_unknown(node, scope)
                return value
            case Scope() as owner if name in owner.bindings:
                return self._resolve_bound_name(owner, name)
            case Scope() as owner:
                return self._attribute_of_instance(owner, name)  # it may be inherited
            case _:
                return self._attribute_of_unknown(node, scope)

    def _attribute_of_instance(self, class_scope: Scope, name: str) -> _Value:
        """Resolve an attribute in a class or its bases. A subclass may override a string."""
        classes = [class_scope]
        for current in classes:  # the list grows as bases are discovered
            if name in current.bindings or name in current.annotations:
                return _allow_other_strings(self._resolve_bound_name(current, name))
            for base in current.bases:
                value = self.evaluate(base, current.parent or current)
                if isinstance(value, Scope):
                    if value not in classes:
                        classes.append(value)
                elif name in _METHODS and _is_telemetry(ast.unparse(base)):
                    return _method(name)
        return None

    def _attribute_of_unknown(self, node: ast.Attribute, scope: Scope) -> _Value:
        """Resolve `self.x` in the enclosing class, or infer a dispatcher or poller by name."""
        match node.value:
            case ast.Name(id="self" | "cls"):
                enclosing = scope.enclosing_class()
                return self._attribute_of_instance(enclosing, node.attr) if enclosing else None
            case ast.Name(id=label) | ast.Attribute(attr=label) if _is_telemetry(label):
                return _method(node.attr)
            case ast.Name(id=label) | ast.Attribute(attr=label) if _is_poller(label):
                return _Api("poll") if node.attr == "add" else None
            case _:
                return None

    def _lookup(self, name: str, scope: Scope) -> _Value:
        current: Scope | None = scope
        while current is not None:
            # A class scope is not visible from its methods.
            if current is scope or not current.is_class:
                if name in current.bindings or name in current.annotations:
                    return self._resolve_bound_name(current, name)
                value = self._from_star_imports(name, current)
                if value is not None:
                    return value
            current = current.parent
        return None

    def _from_star_imports(self, name: str, scope: Scope) -> _Value:
        """Resolve a name through the scope's `from x import *` statements."""
        key = (scope, name)
        if key not in self._cache:
            self._cache[key] = None  # stops recursion on circular star imports
            for star in scope.stars:
                value = self._resolve_import(Import(star.module, star.level, name), scope.module)
                if value is not None and not isinstance(value, _Unscanned):
                    self._cache[key] = value
        return self._cache[key]

    def _resolve_bound_name(self, scope: Scope, name: str) -> _Value:
        """Resolve a name that is bound in `scope`, and cache the result."""
        if name in {"Event", "Span"} and "_CATALOG" in scope.bindings:
            return _Api(name)  # a standalone module defines its own Event and Span
        key = (scope, name)
        if key not in self._cache:
            self._cache[key] = None  # stops recursion on self-references such as `x = x + ".a"`
            values = [
                self._evaluate_binding(binding, scope) for binding in scope.bindings.get(name, ())
            ]
            value = _merge_alternatives(values)
            if name in scope.modified and isinstance(value, _PossibleStrings):
                value = _PossibleStrings(_ANYTHING)
            elif len(scope.targets.get(name, ())) > 1:
                value = _allow_other_strings(value)
            if value is None and name in scope.annotations:
                value = self._evaluate_annotation(scope.annotations[name], scope)
            self._cache[key] = value
        return self._cache[key]

    def _evaluate_binding(self, binding: Binding, scope: Scope) -> _Value:
        match binding:
            case Import():
                return self._resolve_import(binding, scope.module)
            case Local(value=value, scope=within):
                return self.evaluate(value, within)
            case ast.expr():
                return self.evaluate(binding, scope)
            case _:
                return binding

    def _evaluate_annotation(self, annotation: ast.expr, scope: Scope) -> _Value:
        """Return a dispatcher or a poller if the annotation mentions that type."""
        if isinstance(annotation, ast.Constant) and isinstance(annotation.value, str):
            try:
                annotation = ast.parse(annotation.value, mode="eval").body
            except SyntaxError:
                return None
        parts = [
            node for node in ast.walk(annotation) if isinstance(node, ast.Name | ast.Attribute)
        ]
        mentioned = [self.evaluate(part, scope) for part in parts]
        if _Api("Telemetry") in mentioned:
            return _Dispatcher()
        return _Poller() if _Api("Poller") in mentioned else None

    def _resolve_import(self, imported: Import, importer: Module) -> _Value:
        name = imported.name
        if name is None:
            return self._find_module(imported.module, importer)
        if imported.level == 0:
            package = self._find_module(imported.module, importer)
            if isinstance(package, _Unscanned):
                return self._from_unscanned(package.name, name, importer)
            return self._resolve_member(package, name)
        module = self._project.find(imported.module, imported.level, importer)
        value = self._resolve_member(module, name) if module is not None else None
        if value is not None:
            return value
        return self._project.find(f"{imported.module}.{name}", imported.level, importer)

    def _find_module(self, name: str, importer: Module) -> Module | _Unscanned:
        """Find a module by name. heliograph's API modules are recognized without being scanned."""
        is_api = name in {"heliograph", _POLLER[0]}
        module = None if is_api else self._project.find(name, 0, importer)
        return module or _Unscanned(name, importer)

    def _from_unscanned(self, package: str, name: str, importer: Module) -> _Value:
        if (package == "heliograph" and name in _API) or (package, name) == _POLLER:
            return _Api(name)
        if (package, name) == _STREAM:
            return _Api("stream")
        return self._find_module(f"{package}.{name}", importer)

    def _resolve_member(self, module: Module, name: str) -> _Value:
        value = self._lookup(name, module.scope)
        return value if value is not None else self._project.submodule(module, name)


def _is_telemetry(label: str) -> bool:
    return label.lower().endswith("telemetry")


def _is_poller(label: str) -> bool:
    return label.lower().endswith("poller")


def _is_cast(node: ast.AST) -> bool:
    """Return whether a node is `cast(type, value)`, which evaluates to `value`."""
    match node:
        case ast.Call(func=ast.Name(id="cast") | ast.Attribute(attr="cast"), args=[_, _]):
            return True
        case _:
            return False


def _method(name: str) -> _Api | None:
    return _Api(_METHODS[name]) if name in _METHODS else None


class _ModuleReader:
    """Finds the call sites in one module."""

    def __init__(self, evaluator: _Evaluator, module: Module) -> None:
        self._evaluator: _Evaluator = evaluator
        self._module: Module = module
        self._attach_arguments: set[ast.AST] = set()

    def run(self) -> Iterator[Execution]:
        for statement in self._module.tree.body:
            yield from self._visit(statement, self._module.scope, None)

    def _visit(self, node: ast.AST, scope: Scope, parent: ast.AST | None) -> Iterator[Execution]:
        if isinstance(node, ast.Call):
            yield from self._visit_call(node, scope, parent)
        elif isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load):
            value = self._evaluator.evaluate(node, scope)
            if isinstance(value, _Handle):
                # Assigning a handle to another name emits nothing. Uses of that name are resolved
                # separately.
                is_name = _uses_only_name(parent) or node in self._attach_arguments
                if not is_name and not isinstance(parent, _ASSIGNMENTS):
                    yield from self._build_executions(node, value.kind, value.names)
                return
        inner = scope.children.get(node, scope)
        for name, child in _iter_children(node):
            # Decorators, defaults, bases and annotations belong to the enclosing scope.
            enclosing = inner if name == "body" else scope
            yield from self._visit(child, enclosing, parent if _is_cast(node) else node)

    def _visit_call(
        self, node: ast.Call, scope: Scope, parent: ast.AST | None
    ) -> Iterator[Execution]:
        match self._evaluator.evaluate(node.func, scope):
            case _Api(name="Event" | "Span" as class_name):
                kind: _Kind = "event" if class_name == "Event" else "span"
                used = not isinstance(parent, _ASSIGNMENTS)
                names = self._evaluator.event_names(node, scope)
                yield from self._build_executions(node, kind, names, used=used)
            case _Api(name="execute"):
                names = self._evaluator.event_names(node, scope)
                yield from self._build_executions(node, "event", names)
            case _Api(name="poll"):
                event_keywords = [keyword for keyword in node.keywords if keyword.arg == "event"]
                call = ast.Call(node.func, [], event_keywords) if event_keywords else node
                names = self._evaluator.event_names(call, scope)
                # Without `event=`, the event depends on what the polled function returns.
                yield from self._build_executions(
                    node, "event", names, certain=bool(event_keywords)
                )
            case _Api(name="span" | "traced"):
                names = self._evaluator.event_names(node, scope)
                yield from self._build_executions(node, "span", names)
            case _Api(name="attach" | "attach_many" | "on" | "stream" as function):
                names = self._evaluator.attached_events(node, function, scope)
                yield from self._build_executions(node, "handler", names)
                self._attach_arguments.update(ast.walk(_find_attached(node, function)))
            case _:
                pass

    def _build_executions(
        self,
        node: ast.expr,
        kind: _Kind,
        names: Collection[str],
        *,
        used: bool = True,
        certain: bool = True,
    ) -> Iterator[Execution]:
        location = (self._module.file, node.lineno, node.col_offset + 1)
        for name in names:
            is_candidate = any(other != name and fnmatchcase(name, other) for other in names)
            yield Execution(name, kind, *location, used, certain and not is_candidate)


def _find_argument(node: ast.Call, position: int, *keywords: str) -> ast.expr | None:
    """Return a call's argument by position or by any of the keywords."""
    if len(node.args) > position:
        return node.args[position]
    return next((keyword.value for keyword in node.keywords if keyword.arg in keywords), None)


def _find_attached(node: ast.Call, function: str) -> ast.expr:
    """Return the expression for the event or events that a call attaches a handler to."""
    if function in {"attach", "attach_many"}:
        return _find_argument(node, 1, "event", "events") or ast.Constant(None)
    return ast.Tuple(node.args, ast.Load())


def _uses_only_name(parent: ast.AST | None) -> bool:
    """Return whether only a handle's name is used, for example to compare an event with it."""
    if isinstance(parent, ast.Compare | ast.MatchValue):
        return True
    return isinstance(parent, ast.Attribute) and parent.attr in {"name", "prefix"}


def _iter_children(node: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    for name, value in ast.iter_fields(node):
        for child in value if isinstance(value, list) else (value,):
            if isinstance(child, ast.AST):
                yield name, child
