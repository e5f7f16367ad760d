# SPDX-License-Identifier: Apache-2.0
"""Fields that are bound to a context: what all events, spans and log records in it have.

How it works:

*   One context variable holds an immutable state: the fields, which of them the next service gets,
    and the innermost `with` around them. Handlers run in the emitter's context, so they look the
    fields up there, and an event that has no handlers pays nothing.
*   A state refers to the one before it only while a `with` has to bring that back. So a task that
    binds again and again for ever does not grow.
*   A `with` may end in another context: a task closes the async generator that another one has
    left. It can't change the context where it began, so it marks itself as over, and `_present`
    skips what is over.
*   A request is handled in several contexts: web frameworks run middleware, endpoints and functions
    written with `def` in tasks and threads of their own. All these states refer to one
    `HandledRequest`. `bind` notes there what the request's span gets at its end.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar
from types import MappingProxyType

from heliograph._core.active_span import EMPTY

TYPE_CHECKING = False  # what typing.TYPE_CHECKING is, without the import
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from contextvars import Token
    from typing import Any, Final, Self, TypeAlias

    _State: TypeAlias = tuple[
        Mapping[str, Any], frozenset[str], "Binding | None", "HandledRequest | None", int
    ]

MOST_FIELDS: Final = 128
"""Fields that a context may have; the one that was bound first makes room. Our choice, for names
that a program makes up."""

ever_bound: Final[list[bool]] = []
"""Not empty as soon as anything may be bound. Until then, spans and log events need not look."""
_NOTHING: Final[_State] = (EMPTY, frozenset(), None, None, 0)
_state: ContextVar[_State] = ContextVar("heliograph_bound", default=_NOTHING)

received: Final[list[Callable[[], Mapping[str, Any]]]] = []
"""Return what the present request's sender has bound; what is bound here wins."""


class Binding:
    """What `bind` returns: `with` ends it, and all that was bound within."""

    __slots__ = ("_before", "_over", "_token")
    _before: _State
    _over: bool
    _token: Token[_State] | None

    def __enter__(self) -> Self:
        fields, sent, _, request, version = _present()
        if request is not None:
            request._keep_to_itself(version)
        self._token = _state.set((fields, sent, self, request, version))
        return self

    def __exit__(self, *exc: object) -> None:
        token, self._token = self._token, None
        if token is None:
            return
        state = _state.get()
        try:
            _state.reset(token)
        except ValueError:  # it began in another context
            self._over = True
            return
        scope = state[2]
        while scope is not None and scope is not self:
            scope = scope._before[2]
        # Two generators may end in the order in which they began. The first ends both.
        _state.set(state if scope is None else self._before)


class HandledRequest:
    """A request or message that a program handles: it ends what is bound for it.

    Attributes:
        version: How often a function in a thread has bound something for all of the request.
        for_all: What these functions have bound: versions, values, and whether the next service
            gets them.
    """

    __slots__ = ("_before", "_bound", "_over", "for_all", "version")
    _before: _State
    _bound: dict[str, Any]
    _over: bool

    def __init__(self) -> None:
        """Begin, in the present context."""
        self._before = (fields, sent, scope, _, _) = _present()
        self._bound = {}
        self._over = False
        self.version: int = 0
        self.for_all: dict[str, tuple[int, Any, bool]] = {}
        _state.set((fields, sent, scope, self, 0))

    def bound(self) -> Mapping[str, Any]:
        """Return what was bound since it began, in whatever context.

        Without what was bound for its parts, one after the other or at once: such fields have had
        several values, of which none replaced another.
        """
        bound = self._bound.copy()  # other threads may go on
        return {k: v for k, v in bound.items() if v is not None and v is not _SEVERAL}

    def end(self) -> None:
        """End what was bound since it began, for the code that goes on in this context."""
        self._over = True
        request = _state.get()[3]
        while request is not None and request is not self:
            request = request._before[3]
        if request is not None:
            _state.set(self._before)

    def _note(self, present: Mapping[str, Any], given: Mapping[str, Any], sent: bool) -> None:
        if self._over:
            return
        bound = self._bound
        for name, value in given.items():
            known = bound.get(name)
            if known is None or known is present.get(name):
                bound[name] = value
            elif value is not None and not _is_same(known, value):
                bound[name] = _SEVERAL
        if len(bound) > MOST_FIELDS:
            for name in [*bound][:-MOST_FIELDS]:  # other threads of the request may bind meanwhile
                bound.pop(name, None)
        if _is_awaited_function():
            self.version += 1
            self.for_all |= {name: (self.version, value, sent) for name, value in given.items()}

    def _keep_to_itself(self, version: int) -> None:
        """Take back what a function has bound for all: it was for a `with` of its own."""
        if self.for_all and _is_awaited_function():
            for name, entry in self.for_all.copy().items():  # other threads may bind meanwhile
                if entry[0] == version:
                    self.for_all.pop(name, None)


_SEVERAL: Final = object()


def _is_same(one: object, other: object) -> bool:
    try:
        return one is other or bool(one == other)
    except Exception:  # noqa: BLE001 - the values' own methods may do anything
        return False


def _is_awaited_function() -> bool:
    """Whether a coroutine waits for this function, as FastAPI's for those written with `def`.

    anyio runs such a function in a thread, in a copy of the coroutine's context.
    """
    if "anyio" not in sys.modules:
        return False
    from threading import current_thread

    return type(current_thread()).__module__.startswith("anyio.")


def bind(fields: Mapping[str, Any] = EMPTY, /, *, baggage: bool = False, **more: Any) -> Binding:
    """Give fields to every event, span and log record from now on, in this context.

        heliograph.bind(tenant="acme", order_id="A-17")

    They stay until the context ends, such as a task of asyncio, or the `with` around this call, or
    the span of the request or message that is being handled. That span has them as well. To end
    them earlier, write a `with` of their own:

        with heliograph.bind(tenant="acme"):
            ...

    A field that an event has itself wins. Tasks, and functions that `asyncio.to_thread` calls,
    have the fields that were bound when they began. Threads need a copy of the context.

    Args:
        fields: Names and values. None as the value ends a binding. Of more than 128 names, the
            first ones are forgotten.
        baggage: Whether the services that this one calls get these fields as well. Strangers may
            be among them.
        more: More of them, as keywords.

    Returns:
        What `with` can end; without it there is nothing to do.

    Raises:
        TypeError: `baggage` is a value, or a name is no text.
    """
    if baggage.__class__ is not bool:
        raise TypeError(
            f"baggage is {baggage!r}; it says whether other services get the fields. "
            "To bind a field of that name, write bind({'baggage': ...})"
        )
    if not ever_bound:
        ever_bound.append(True)
    binding = Binding()
    binding._over, binding._token = False, None
    binding._before = (present, sent, scope, request, version) = _present()
    given = {**fields, **more}
    for name in given:
        if not isinstance(name, str):
            raise TypeError(f"can't bind {name!r}: a field's name is a text")
    bound = {name: value for name, value in {**present, **given}.items() if value is not None}
    while len(bound) > MOST_FIELDS:
        del bound[next(iter(bound))]
    sent = sent | given.keys() if baggage else sent - given.keys()
    if request is not None:
        request._note(present, given, baggage)
        version = request.version
    _state.set((MappingProxyType(bound), sent & bound.keys(), scope, request, version))
    return binding


def bound() -> Mapping[str, Any]:
    """Return the fields that are bound here, by name.

    A handler calls this for those of its event: it runs in the emitter's context.

        def note(event, measurements, metadata, config):
            print(event, {**heliograph.bound(), **metadata})
    """
    state = _state.get()
    fields = EMPTY if state is _NOTHING else _present()[0]
    for receive in received:
        more = receive()
        if more:
            fields = MappingProxyType({**more, **fields})
    return fields


def with_bound(
    metadata: Mapping[str, Any], wanted: Callable[[str], bool] | None = None
) -> Mapping[str, Any]:
    """Return an event's metadata and, behind them, what is bound here and they lack.

    The metadata may be anything: an emitter is not disturbed.
    """
    fields = bound()
    if not fields:
        return metadata
    try:
        names = filter(wanted, fields) if wanted is not None else fields
        return {**metadata, **{name: fields[name] for name in names if name not in metadata}}
    except Exception:  # noqa: BLE001 - the emitter's mapping may do anything
        return metadata


def bound_as_baggage(declared: frozenset[str] = frozenset()) -> dict[str, Any]:
    """Return the fields for the next service: those that say so, and those that are `declared`."""
    fields, sent, *_ = _present()
    return {name: value for name, value in fields.items() if name in sent or name in declared}


def _present() -> _State:
    """Return the state of this context, without what is over."""
    state = _state.get()
    scope = state[2]
    while scope is not None:
        if scope._over:
            state = scope._before
            scope = state[2]
        else:
            scope = scope._before[2]
    request = state[3]
    if request is not None and request.version > state[4]:
        return _with_those_for_all(state, request)
    return state


def _with_those_for_all(state: _State, request: HandledRequest) -> _State:
    """Return a state with what functions in threads have bound since it was made."""
    fields, sent = dict(state[0]), set(state[1])
    for name, (version, value, is_sent) in request.for_all.copy().items():
        if version > state[4]:
            fields[name] = value
            (sent.add if is_sent else sent.discard)(name)
    fields = {name: value for name, value in fields.items() if value is not None}
    return MappingProxyType(fields), frozenset(sent), state[2], request, request.version
