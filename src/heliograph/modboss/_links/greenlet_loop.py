# SPDX-License-Identifier: Apache-2.0
"""The background loop under gevent, where it shares an OS thread with the application.

A native thread can't replace it, because the sockets of the application's event handlers and
pymodbus clients only work in the thread that created them.
"""

from __future__ import annotations

import asyncio
import selectors
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from heliograph._util.forks.threads import forwarding_interrupts

_MAX_WAIT_S: Final = 1.0


def are_threads_greenlets() -> bool:
    """Return whether gevent has patched `threading`."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and monkey.is_module_patched("threading")


def _select(
    selector: selectors.BaseSelector, select: Callable[[float], list[Any]], timeout: float | None
) -> list[Any]:
    """Wait for I/O. After a long silence, register all sockets again.

    gevent stops watching a socket if a signal handler raises while the socket is reported as ready.
    """
    if timeout is not None and timeout < _MAX_WAIT_S:
        return select(timeout)
    events = select(_MAX_WAIT_S)
    if not events:
        for key in list(selector.get_map().values()):
            selector.unregister(key.fd)
            selector.register(key.fileobj, key.events, key.data)
    return events


class GreenletLoop(asyncio.SelectorEventLoop):
    """An event loop that is hidden from other greenlets, and passes interrupts to the main one.

    asyncio stores the running loop per OS thread, so `asyncio.run`, Django's ORM and `Device` would
    otherwise refuse to work in every greenlet.
    """

    def __init__(self) -> None:
        selector: Any = selectors.DefaultSelector()
        selector.select = partial(self._select_hidden, partial(_select, selector, selector.select))
        super().__init__(selector)
        self._greenlet: object = None
        self._outer_loop: asyncio.AbstractEventLoop | None = None
        self._previous_tracer: Callable[[str, tuple[object, object]], object] | None = None

    def run_until_interrupted(self, on_closed: Callable[[], None]) -> None:
        """Run until Ctrl-C or `sys.exit`, then close the loop and raise it in the main greenlet.

        A signal handler can raise in the middle of any callback, so the loop can't be resumed.
        """
        greenlet = sys.modules["greenlet"]
        self._greenlet = greenlet.getcurrent()
        self._previous_tracer = greenlet.settrace(self._on_switch)
        with forwarding_interrupts():
            try:
                self.run_forever()
            except SystemExit, KeyboardInterrupt:
                self.set_exception_handler(lambda *_: None)  # the abandoned tasks would be logged
                self.close()
                on_closed()
                raise

    def _on_switch(self, event: str, greenlets: tuple[object, object]) -> None:
        origin, target = greenlets
        if origin is self._greenlet:
            asyncio._set_running_loop(self._outer_loop)
        elif target is self._greenlet:
            self._outer_loop = asyncio._get_running_loop()
            asyncio._set_running_loop(self)
        if self._previous_tracer is not None:
            self._previous_tracer(event, greenlets)

    def _select_hidden[T](self, select: Callable[[float | None], T], timeout: float | None) -> T:
        """Wait for I/O without relying on the tracer, which is removed if it gets an interrupt."""
        asyncio._set_running_loop(self._outer_loop)
        events = select(timeout)
        asyncio._set_running_loop(self)
        greenlet = sys.modules["greenlet"]
        if greenlet.gettrace() is None:
            greenlet.settrace(self._on_switch)
        return events
