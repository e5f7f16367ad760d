# SPDX-License-Identifier: Apache-2.0
"""Request-scoped bindings: collect the fields that are bound while a request is being handled.

Web frameworks run middleware, endpoints and synchronous dependencies in separate tasks and
threads, each with its own copy of the context. The request's span should still receive the fields
that any of them binds.
"""

from __future__ import annotations

import weakref
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from opentelemetry.context import Context, get_current
from opentelemetry.trace import SpanKind, get_current_span

from heliograph._core.context import (
    MAX_BOUND_FIELDS,
    Overrides,
    Scope,
    current_scopes,
    leave_answered_scopes,
)
from heliograph._util.libraries import in_anyio_worker_thread

_CONFLICTING = sentinel("_CONFLICTING")


class HandledRequest(Scope):
    """The binding scope of an incoming request or message.

    Attributes:
        is_held: Whether the scope outlasts its span, because the framework's scope will end it.
        is_in_mount: Whether the request has been passed on to a mounted application.
    """

    __slots__ = (
        "_bound",
        "_has_span_ended",
        "_open_overrides",
        "_outer_context",
        "is_held",
        "is_in_mount",
    )

    def __init__(self, kind: SpanKind = SpanKind.CONSUMER) -> None:
        if kind is SpanKind.SERVER:  # its connection may have an earlier request's context
            leave_answered_scopes()
        super().__init__()
        self.is_held = False
        self.is_in_mount = False
        self._has_span_ended = False
        self._bound: dict[str, Any] = {}
        self._open_overrides: dict[int, Overrides] = {}  # by `id`
        # A strong reference could chain each message to the span of the previous one.
        self._outer_context: weakref.ref[Context] | None = None

    def end(self) -> None:
        """End the scope, unless it is held."""
        if self.is_held:
            self._has_span_ended = True
        else:
            super().end()

    def release(self) -> None:
        """Stop holding the scope. It continues if a streamed body keeps its span open."""
        self.is_held = False
        self.has_ended |= self._has_span_ended

    def bound(self) -> Mapping[str, Any]:
        """Return the fields that were bound in any of the request's contexts.

        A field is omitted if parts of the request bound it to different values without one
        replacing the other, as a loop over order lines would. So is a field that an open block
        overrides, because that block may be in a background task. The span then gets the value from
        the context in which it ends.
        """
        bound = self._bound.copy()  # other threads may still be binding
        if self._open_overrides:
            for overrides in self._open_overrides.copy().values():
                bound.update(dict.fromkeys(overrides, _CONFLICTING))
        return {k: v for k, v in bound.items() if v is not None and v is not _CONFLICTING}

    def on_handover(self) -> None:
        """Remember the OpenTelemetry context that is current without the message's span."""
        if getattr(get_current_span(), "request", None) is self:
            return  # the span is already current, so the message is being handled here
        with suppress(TypeError):  # the application has attached a plain `dict`
            self._outer_context = weakref.ref(get_current())

    def is_dispatched(self) -> bool:
        """Return whether that context is still current, so the message is handled elsewhere."""
        return self._outer_context is not None and self._outer_context() is get_current()

    def on_bind(self, current: Mapping[str, Any], new: Mapping[str, Any]) -> Overrides | None:
        """Collect the new fields for the request's span, and return the values they replace."""
        if self.has_ended:
            return None
        overrides: Overrides = {}
        bound = self._bound
        for name, value in new.items():
            collected = bound.get(name)
            if collected is None:
                bound[name] = value
            elif collected is current.get(name):
                if value is not collected:
                    overrides[name] = (collected, value)
                bound[name] = value
            elif value is not None and not _are_equal(collected, value):
                bound[name] = _CONFLICTING
        if len(bound) > MAX_BOUND_FIELDS:
            for name in list(bound)[:-MAX_BOUND_FIELDS]:  # other threads may evict the same names
                bound.pop(name, None)
        return overrides

    def on_override_start(self, overrides: Overrides) -> None:
        """Record that the new values are temporary."""
        self._open_overrides[id(overrides)] = overrides

    def on_override_end(self, overrides: Overrides) -> None:
        """Restore the old values, except for fields that were bound again in the meantime."""
        for name, (old, new) in overrides.items():
            collected = self._bound.get(name)
            self._bound[name] = old if collected is new or collected is old else _CONFLICTING
        self._open_overrides.pop(id(overrides), None)

    def shares_bindings(self) -> bool:
        """Return whether a task of this request is awaiting the current thread."""
        return not self.has_ended and in_anyio_worker_thread()


def find_innermost_request() -> HandledRequest | None:
    """Return the innermost scope, if it belongs to a span."""
    scope = next(iter(current_scopes()), None)
    return scope if isinstance(scope, HandledRequest) else None


def _are_equal(one: object, other: object) -> bool:
    try:
        return one is other or bool(one == other)
    except Exception:  # noqa: BLE001 - a custom `__eq__` can raise anything
        return False
