# SPDX-License-Identifier: Apache-2.0
"""Context binding: fields that `bind` adds to all events, spans and log records in a context.

One context variable holds an immutable `_State`. Handlers run in the emitter's context and read
the fields from there, so binding adds no cost to an event that has no handlers.

A state only refers to an earlier one while a `with` block or a `Scope` has to restore it. A task
can therefore call `bind` indefinitely without leaking memory.
"""

from __future__ import annotations

from contextvars import ContextVar
from types import MappingProxyType

from heliograph._core.values import EMPTY

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from contextvars import Token
    from typing import Any, Final, Self

MAX_BOUND_FIELDS: Final = 128
"""Limits memory use if an application generates field names. The oldest field is evicted."""


class _Flag(list[bool]):
    """A mutable boolean. As a list, it can be tested on hot paths without calling Python code."""

    def set(self) -> None:
        self[:] = [True]


ever_bound: Final = _Flag()
"""True once fields may be bound anywhere. Until then, consumers can skip calling `bound`."""

baggage_sources: Final[list[Callable[[], Mapping[str, Any]]]] = []
"""Functions that return the fields received as baggage. Locally bound fields take precedence."""


class _State:
    """The bindings of one context. A state is never modified.

    Attributes:
        fields: The bound values by name.
        baggage: The names of the fields that are propagated to other services.
        block: The innermost `with bind(...)` block.
        scope: The innermost scope.
        scope_version: The version of the scope's shared fields that `fields` already includes.
    """

    __slots__ = ("baggage", "block", "fields", "scope", "scope_version")

    def __init__(
        self,
        fields: Mapping[str, Any],
        baggage: frozenset[str],
        block: Binding | None,
        scope: Scope | None,
        scope_version: int,
    ) -> None:
        self.fields = fields
        self.baggage = baggage
        self.block = block
        self.scope = scope
        self.scope_version = scope_version


_UNBOUND: Final = _State(EMPTY, frozenset(), None, None, 0)
_state: ContextVar[_State] = ContextVar("heliograph_bound", default=_UNBOUND)


def bind(fields: Mapping[str, Any] = EMPTY, /, *, baggage: bool = False, **more: Any) -> Binding:
    """Add fields to all subsequent events, spans and log records in the current context.

        heliograph.bind(tenant="acme", order_id="A-17")

    The fields stay bound until the task, the enclosing `with bind(...)` block, or the span of the
    current request or message ends. That span receives the fields too. To unbind them sooner, use
    the result as a context manager:

        with heliograph.bind(tenant="acme"):
            ...

    An event's own metadata takes precedence over bound fields. New tasks and `asyncio.to_thread`
    calls inherit the current fields; other threads need `contextvars.copy_context`.

    Args:
        fields: Values by name. A value of None unbinds the field. If more than 128 fields are
            bound, the oldest are evicted.
        baggage: Whether to propagate the fields to downstream services, which may include third
            parties.
        more: Additional fields.

    Returns:
        A context manager that restores the previous fields on exit. Using it is optional.

    Raises:
        TypeError: `baggage` is not a bool, or a field name is not a string.
    """
    if baggage.__class__ is not bool:
        raise TypeError(
            f"baggage must be True or False, got {baggage!r}; "
            "to bind a field of that name, use bind({'baggage': ...})"
        )
    if not ever_bound:
        ever_bound.set()
    new = {**fields, **more}
    for name in new:
        if not isinstance(name, str):
            raise TypeError(f"field names must be strings, got {name!r}")
    state = _current_state()
    merged = _without_unbound({**state.fields, **new})
    if len(merged) > MAX_BOUND_FIELDS:
        # A field that this call binds again is among the newest, wherever it is in the dict.
        oldest_first = sorted(merged, key=new.__contains__)
        for name in oldest_first[:-MAX_BOUND_FIELDS]:
            del merged[name]
    propagated = state.baggage | new.keys() if baggage else state.baggage - new.keys()
    scope, version = state.scope, state.scope_version
    if scope is not None:
        scope.on_bind(state.fields, new, baggage=baggage)
        version = scope.version
    _state.set(
        _State(MappingProxyType(merged), propagated & merged.keys(), state.block, scope, version)
    )
    binding = Binding()
    binding._fields = new
    binding._previous = state
    binding._token = None
    binding._exited_elsewhere = False
    return binding


def bound() -> Mapping[str, Any]:
    """Return the fields that are bound in the current context.

    Handlers run in the emitter's context, so they can call this to get the fields of an event:

        def log_event(event, measurements, metadata, config):
            print(event, {**heliograph.bound(), **metadata})
    """
    fields = EMPTY if _state.get() is _UNBOUND else _current_state().fields
    for get_received in baggage_sources:
        upstream = get_received()
        if upstream:
            fields = MappingProxyType({**upstream, **fields})
    return fields


def with_bound(
    metadata: Mapping[str, Any], include: Callable[[str], bool] | None = None
) -> Mapping[str, Any]:
    """Return an event's metadata, followed by the bound fields that it doesn't already have.

    If `metadata` is not a working mapping, it is returned unchanged.
    """
    fields = bound()
    if not fields:
        return metadata
    try:
        names = filter(include, fields) if include is not None else fields
        return {**metadata, **{name: fields[name] for name in names if name not in metadata}}
    except Exception:  # noqa: BLE001 - a custom mapping can raise anything
        return metadata


def bound_as_baggage(declared: frozenset[str] = frozenset()) -> dict[str, Any]:
    """Return the fields to propagate: those bound with `baggage=True` or named in `declared`."""
    state = _current_state()
    return {
        name: value
        for name, value in state.fields.items()
        if name in state.baggage or name in declared
    }


class Binding:
    """The context manager returned by `bind`.

    On exit, it undoes that call and any other `bind` calls that were made inside the block. If
    the block is in an abandoned async generator, only its own fields are undone, because the calls
    in the block can't be told apart from those that the generator's consumer has made since.
    """

    __slots__ = ("_exited_elsewhere", "_fields", "_previous", "_token")
    _exited_elsewhere: bool
    _fields: Mapping[str, Any]
    _previous: _State
    _token: Token[_State] | None

    def __enter__(self) -> Self:
        state = _current_state()
        scope, version = state.scope, state.scope_version
        if scope is not None:
            scope.on_enter_block(version)
        self._token = _state.set(_State(state.fields, state.baggage, self, scope, version))
        return self

    def __exit__(self, *exc: object) -> None:
        token, self._token = self._token, None
        if token is None:
            return
        state = _state.get()
        try:
            _state.reset(token)
        except ValueError:
            # The block was entered in another context, which happens when one task closes an async
            # generator that another abandoned. That context can't be modified from here, so mark
            # the block for `_current_state` to undo.
            self._exited_elsewhere = True
            return
        block = state.block
        while block is not None and block is not self:
            block = block._previous.block
        # Blocks in generators can exit out of order. If an outer block has already exited, it has
        # undone this one too, and restoring `_previous` would bring its fields back.
        _state.set(state if block is None else self._previous)


class Scope:
    """Base class for a unit of work that runs in several contexts and limits its bindings.

    A scope starts when it is created. Contexts that are copied from the current one refer to the
    same scope, so a subclass can use the `on_` hooks to see their bindings, and `share` to make
    a binding visible in all of them.

    Attributes:
        has_ended: Whether `end` has been called, in any context.
        version: The number of `share` calls so far.
        shared: `(version, value, baggage)` of each shared field, by name.
    """

    __slots__ = ("_previous", "has_ended", "shared", "version")

    def __init__(self) -> None:
        leave_ended_scopes()
        self._previous = state = _current_state()
        self.has_ended: bool = False
        self.version: int = 0
        self.shared: dict[str, tuple[int, Any, bool]] = {}
        _state.set(_State(state.fields, state.baggage, state.block, self, 0))

    def end(self) -> None:
        """Leave the scope, and keep new scopes in other contexts from inheriting its bindings."""
        self.has_ended = True
        self.leave()

    def leave(self) -> None:
        """Undo the bindings made in the current context since the scope started."""
        scope = _state.get().scope
        while scope is not None and scope is not self:
            scope = scope._previous.scope
        if scope is not None:
            _state.set(self._previous)

    def on_bind(self, current: Mapping[str, Any], new: Mapping[str, Any], *, baggage: bool) -> None:
        """Handle a `bind` call that adds the `new` fields to the `current` ones."""

    def on_enter_block(self, version: int) -> None:
        """Handle the start of a `with bind(...)` block in a context that is at `version`."""

    def share(self, fields: Mapping[str, Any], *, baggage: bool) -> None:
        """Bind fields in all contexts of this scope."""
        self.version += 1
        self.shared |= {name: (self.version, value, baggage) for name, value in fields.items()}

    def unshare(self, version: int) -> None:
        """Withdraw the fields that were shared at `version`."""
        # Other threads may be binding. Unlike `copy()`, `list(d.items())` is not atomic, because
        # allocating the pairs can run the garbage collector, which can switch threads.
        for name, (shared_at, _, _) in self.shared.copy().items():
            if shared_at == version:
                self.shared.pop(name, None)


def leave_ended_scopes() -> bool:
    """Undo the bindings of scopes that ended in another context. Return whether there were any."""
    state = found = _state.get()
    while state.scope is not None and state.scope.has_ended:
        state = state.scope._previous
    if state is found:
        return False
    _state.set(state)
    return True


class SavedBindings:
    """The bindings of the current context, saved for work that continues in steps elsewhere."""

    __slots__ = ("_saved",)

    def __init__(self) -> None:
        self._saved = _state.get()

    def swap(self) -> None:
        """Exchange the saved bindings with the current ones. Call it before and after a step."""
        current = _state.get()
        _state.set(self._saved)
        self._saved = current


def _current_state() -> _State:
    """Return the current context's state, updated with changes made from other contexts."""
    state = _state.get()
    block = state.block
    while block is not None:
        if block._exited_elsewhere:
            state = _without_abandoned_blocks(state)
            break
        block = block._previous.block
    scope = state.scope
    if scope is not None and scope.version > state.scope_version:
        return _with_shared_fields(state, scope)
    return state


def _without_abandoned_blocks(state: _State) -> _State:
    """Return `state` without the fields of the blocks that were exited in another context."""
    fields = dict(state.fields)
    baggage = set(state.baggage)
    innermost_open_block = None
    rebound_names: set[str] = set()
    block = state.block
    while block is not None:
        previous = block._previous
        if block._exited_elsewhere:
            for name, value in block._fields.items():
                if name not in rebound_names and fields.get(name) is value:
                    fields[name] = previous.fields.get(name)
                    baggage.discard(name)
                    baggage.update(previous.baggage & {name})
        else:
            innermost_open_block = innermost_open_block or block
            rebound_names.update(block._fields)
        block = previous.block
    return _State(
        MappingProxyType(_without_unbound(fields)),
        frozenset(baggage),
        innermost_open_block,
        state.scope,
        state.scope_version,
    )


def _without_unbound(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _with_shared_fields(state: _State, scope: Scope) -> _State:
    """Return `state` plus the fields that were shared after it was created."""
    fields, baggage = dict(state.fields), set(state.baggage)
    for name, (shared_at, value, is_baggage) in scope.shared.copy().items():
        if shared_at > state.scope_version:
            fields[name] = value
            (baggage.add if is_baggage else baggage.discard)(name)
    fields = _without_unbound(fields)
    return _State(MappingProxyType(fields), frozenset(baggage), state.block, scope, scope.version)
