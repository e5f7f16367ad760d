# SPDX-License-Identifier: Apache-2.0
"""Make `call_next` in Starlette's HTTP middleware return with the fields that the endpoint bound.

It runs the endpoint in another task, so the rest of the middleware and the 500 handler would lack
them. They are copied once the endpoint has responded or failed, because sharing each binding would
also change the fields of the tasks that the endpoint started earlier.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from heliograph._core.context import SavedBindings, current_scopes


class _JoiningMiddleware:
    """Stands in for a `BaseHTTPMiddleware` during one request, which leaves the original as is."""

    def __init__(self, middleware: Any) -> None:
        self._middleware = middleware
        self._scopes = current_scopes()
        self._endpoint_bindings: SavedBindings | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._middleware, name)

    async def dispatch_func(self, request: Any, call_next: Callable[[Any], Awaitable[Any]]) -> Any:
        async def call_next_and_join(request: Any) -> Any:
            try:
                return await call_next(request)
            finally:
                bindings, self._endpoint_bindings = self._endpoint_bindings, None
                if bindings is not None and current_scopes() == self._scopes:
                    bindings.swap()

        return await self._middleware.dispatch_func(request, call_next_and_join)

    async def app(self, scope: Any, receive: Any, send: Any) -> None:
        async def save_and_send(message: Any) -> None:
            if message.get("type") == "http.response.start":
                self._save_bindings()
            await send(message)

        try:
            await self._middleware.app(scope, receive, save_and_send)
        except Exception:
            self._save_bindings()
            raise

    def _save_bindings(self) -> None:
        if current_scopes() == self._scopes:  # the fields of an inner scope must end with it
            self._endpoint_bindings = SavedBindings()


def join_bindings(call: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Wrap `BaseHTTPMiddleware.__call__`."""

    async def call_and_join(self: Any, scope: Any, receive: Any, send: Any) -> None:
        is_in_request = scope["type"] == "http" and current_scopes()
        await call(_JoiningMiddleware(self) if is_in_request else self, scope, receive, send)

    return call_and_join
