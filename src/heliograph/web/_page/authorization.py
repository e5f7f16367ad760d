# SPDX-License-Identifier: Apache-2.0
"""Authorization by the application's own login: runs the `Page(authorize=...)` callback.

Access is only granted if the callback returns `True`. Any other result, or an exception, denies it.
"""

from __future__ import annotations

import inspect
import logging
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from opentelemetry import context
from opentelemetry.trace import NonRecordingSpan, SpanContext, set_span_in_context

from heliograph.web._asgi import run_in_thread
from heliograph.web._routes import Access, Routes, restrict

_log: Final = logging.getLogger("heliograph.web")
_DENIED_MESSAGE: Final = (
    "Access denied. Log in to the application as a user who may see this page, then reload it.\n"
)
# The page's script recognizes this response by its first words.
_CHECK_FAILED_MESSAGE: Final = (
    "The access check failed, so access is denied: the application's authorize function raised an "
    "exception. Its database or session store may be down. See the service's log.\n"
)


def require_authorization(routes: Routes) -> Routes:
    """Wrap `routes` so that they only serve requests that the callback has granted access."""
    routes = restrict(routes, lambda request: request.access is Access.GRANTED, _DENIED_MESSAGE)
    return restrict(
        routes, lambda request: request.access is not Access.CHECK_FAILED, _CHECK_FAILED_MESSAGE
    )


def authorize_wsgi(callback: Callable[[Any], object], environ: Any) -> Access:
    """Run `callback` for a WSGI request."""
    with _unsampled_trace():
        try:
            result = callback(environ)
        except Exception:  # noqa: BLE001 - the application's callback may raise anything
            return _report_failed_check()
    return Access.GRANTED if result is True else Access.DENIED


async def authorize_asgi(callback: Callable[[Any], object], scope: Any) -> Access:
    """Run `callback` for an ASGI request.

    A regular function runs in a thread because it may block. A coroutine runs on the event loop.
    """
    with _unsampled_trace():
        try:
            result = await run_in_thread(callback, scope)
            if inspect.isawaitable(result):
                result = await result
        except Exception:  # noqa: BLE001 - the application's callback may raise anything
            return _report_failed_check()
    return Access.GRANTED if result is True else Access.DENIED


def _report_failed_check() -> Access:
    _log.exception("Denied access to the live page because authorize raised an exception")
    return Access.CHECK_FAILED


@contextmanager
def _unsampled_trace() -> Iterator[None]:
    """Keep the callback's queries off the page, which they would fill up as it polls."""
    parent = SpanContext(secrets.randbits(128), secrets.randbits(64), is_remote=False)
    previous = context.attach(set_span_in_context(NonRecordingSpan(parent)))
    try:
        yield
    finally:
        context.detach(previous)
