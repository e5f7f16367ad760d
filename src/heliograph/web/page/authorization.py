# SPDX-License-Identifier: Apache-2.0
"""Authorization by the application's own login: runs the `Page(authorize=...)` callback.

Access is only granted if the callback returns `True`. Any other result, or an exception, denies it.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import secrets
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from opentelemetry import context
from opentelemetry.trace import NonRecordingSpan, SpanContext, set_span_in_context

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_log: Final = logging.getLogger("heliograph.web")


def authorize_wsgi(callback: Callable[[Any], object], environ: Any) -> bool:
    """Return whether `callback` grants access to a WSGI request."""
    result = None
    with _callback_context():
        result = callback(environ)
    return result is True


async def authorize_asgi(callback: Callable[[Any], object], scope: Any) -> bool:
    """Return whether `callback` grants access to an ASGI request.

    A regular function runs in a thread because it may block. A coroutine runs on the event loop.
    """
    result = None
    with _callback_context():
        result = await asyncio.to_thread(callback, scope)
        if inspect.isawaitable(result):
            result = await result
    return result is True


@contextmanager
def _callback_context() -> Iterator[None]:
    """Run the callback in an unsampled trace, and log and suppress its exceptions.

    An open page polls every two seconds, so it would otherwise fill up with the callback's queries.
    """
    parent = SpanContext(secrets.randbits(128), secrets.randbits(64), is_remote=False)
    previous = context.attach(set_span_in_context(NonRecordingSpan(parent)))
    try:
        yield
    except Exception:  # noqa: BLE001 - the application's callback may raise anything
        _log.exception("Denied access to the live page because authorize raised an exception")
    finally:
        context.detach(previous)
