# SPDX-License-Identifier: Apache-2.0
"""An OpenTelemetry context implementation that avoids the error "Failed to detach context".

    OTEL_PYTHON_CONTEXT=heliograph

Attaching a context returns a token, which is later used to detach it. Python only accepts that
token in the task that created it. However, an async generator that is abandoned early is closed by
another task, or by the garbage collector in any thread. OpenTelemetry then logs an error, and the
finished span stays current in the original task. This implementation marks the token's context as
detached instead, so that the previous context becomes current again everywhere.

OpenTelemetry imports this module while it initializes `opentelemetry.context`, so it must not
import anything that depends on that package being initialized.
"""

from __future__ import annotations

from contextvars import ContextVar, Token
from typing import Any, Final

from opentelemetry.context.context import Context, _RuntimeContext

__all__ = ["SafeContext"]


class _ContextEntry:
    """An attached context. If another task detaches it, `fallback` is current in its place."""

    __slots__ = ("context", "fallback")

    def __init__(self, context: Context) -> None:
        self.context = context
        self.fallback: _ContextEntry | None = None

    def resolve(self) -> _ContextEntry:
        """Return this entry, or the one that has taken its place if it was detached."""
        entry = self
        while entry.fallback is not None:
            entry = entry.fallback
        return entry


class _ContextToken:
    """The result of `attach`: the context variable's token, and the entry that it belongs to.

    Only the token refers to the previous context, so contexts that are never detached don't leak.
    """

    __slots__ = ("entry", "token", "var")

    def __init__(self, entry: _ContextEntry, token: Token[_ContextEntry], var: SafeContext) -> None:
        self.entry = entry
        self.token = token
        self.var = var


class SafeContext(_RuntimeContext):
    """The context implementation that `OTEL_PYTHON_CONTEXT=heliograph` selects."""

    def __init__(self) -> None:
        self._root: Final = _ContextEntry(Context())
        self._current: Final = ContextVar("heliograph_context", default=self._root)

    def attach(self, context: Context) -> Any:
        """Make `context` current, and return the token to pass to `detach`."""
        entry = _ContextEntry(context)
        return _ContextToken(entry, self._current.set(entry), self)

    def get_current(self) -> Context:
        """Return the current context."""
        entry = self._current.get()
        return entry.context if entry.fallback is None else entry.resolve().context

    def detach(self, token: Any) -> None:
        """Restore the previous context. This works from any task or thread.

        Raises:
            RuntimeError: The token has already been used.
        """
        try:
            self._current.reset(token.token)
        except ValueError:  # the context was attached in another task or thread
            previous = token.token.old_value
            # Skip detached entries, which would otherwise form an ever longer chain.
            token.entry.fallback = self._root if previous is Token.MISSING else previous.resolve()

    # OpenTelemetry also calls these methods through a token's `var`, by their `ContextVar` names.
    def get(self) -> Context:
        """Return the current context, like `get_current`."""
        return self.get_current()

    def set(self, context: Context) -> Any:
        """Make `context` current, like `attach`."""
        return self.attach(context)

    def reset(self, token: Any) -> None:
        """Restore the previous context, like `detach`."""
        self.detach(token)
