# SPDX-License-Identifier: Apache-2.0
"""Background event loops under gevent, where they share an OS thread with the application.

A native thread can't replace one, because the sockets of the application's event handlers,
measurements and pymodbus clients only work in the thread that created them.

asyncio stores the running loop and its current task per OS thread, so `asyncio.run`, Django's ORM
and the other loops would refuse to work in every greenlet. A trace function therefore swaps that
state whenever a loop's greenlet is entered or left.
"""

from __future__ import annotations

import asyncio
import selectors
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from heliograph._util.forks.threads import forwarding_interrupts

_MAX_WAIT_S: Final = 1.0

_running_loops: Final[dict[object, GreenletLoop]] = {}  # by their greenlet


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Create a loop that only its own thread sees, even if that thread is a greenlet."""
    return GreenletLoop() if are_threads_greenlets() else asyncio.new_event_loop()


def are_threads_greenlets() -> bool:
    """Return whether gevent has patched `threading`."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and monkey.is_module_patched("threading")


def _select(
    selector: selectors.BaseSelector, select: Callable[[float], list[Any]], timeout: float | None
) -> list[Any]:  # pragma: no cover - gevent is tested in child processes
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


class _ThreadState:  # pragma: no cover - as above
    """What asyncio stores per OS thread."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop | None = None,
        task: asyncio.Task[Any] | None = None,
        generator_hooks: tuple[Any, Any] = (None, None),
    ) -> None:
        self.loop = loop
        self.task = task
        self.generator_hooks = generator_hooks

    def install(self) -> _ThreadState:
        """Make this the thread's state, and return the previous one."""
        swap_task = vars(asyncio.tasks)["_swap_current_task"]
        loop = asyncio._get_running_loop()
        task = None if loop is None else swap_task(loop, None)
        previous = _ThreadState(loop, task, sys.get_asyncgen_hooks())
        asyncio._set_running_loop(self.loop)
        if self.task is not None:
            swap_task(self.loop, self.task)
        sys.set_asyncgen_hooks(*self.generator_hooks)
        return previous


class _Tracer:  # pragma: no cover - as above
    """The trace function for all loops of a thread. It calls the one that it has replaced."""

    def __init__(self, previous: Callable[[str, tuple[object, object]], object] | None) -> None:
        self.previous = previous

    def __call__(self, event: str, greenlets: tuple[object, object]) -> None:
        origin, target = greenlets
        if origin in _running_loops:
            _running_loops[origin].hide()
        if target in _running_loops:
            _running_loops[target].show()
        if self.previous is not None:
            self.previous(event, greenlets)


class GreenletLoop(asyncio.SelectorEventLoop):  # pragma: no cover - as above
    """An event loop that is hidden from other greenlets."""

    def __init__(self) -> None:
        selector: Any = selectors.DefaultSelector()
        selector.select = partial(self._select_hidden, partial(_select, selector, selector.select))
        super().__init__(selector)
        self._own_state = _ThreadState()
        self._outer_state = _ThreadState()

    def run_forever(self) -> None:
        """Run in the current greenlet until `stop` is called."""
        self._run_isolated(super().run_forever)

    def run_until_complete[T](self, future: Awaitable[T]) -> T:
        """Run in the current greenlet, even if another one is running a loop."""
        return self._run_isolated(partial(super().run_until_complete, future))

    def _run_isolated[T](self, run: Callable[[], T]) -> T:
        greenlet = sys.modules["greenlet"]
        current = greenlet.getcurrent()
        if current in _running_loops:
            return run()
        if not isinstance(greenlet.gettrace(), _Tracer):
            greenlet.settrace(_Tracer(greenlet.gettrace()))
        self._outer_state = _ThreadState().install()
        try:
            _running_loops[current] = self
            return run()
        finally:
            del _running_loops[current]
            self._outer_state.install()

    def run_until_interrupted(self, on_closed: Callable[[], None]) -> None:
        """Run until Ctrl-C or `sys.exit`, then close the loop and raise it in the main greenlet.

        A signal handler can raise in the middle of any callback, so the loop can't be resumed.
        """
        with forwarding_interrupts():
            try:
                self.run_forever()
            except SystemExit, KeyboardInterrupt:
                self.set_exception_handler(lambda *_: None)  # the abandoned tasks would be logged
                self.close()
                on_closed()
                raise

    def hide(self) -> None:
        """Restore the state that the other greenlets left behind."""
        if asyncio._get_running_loop() is self:
            self._own_state = self._outer_state.install()

    def show(self) -> None:
        """Undo `hide`."""
        if asyncio._get_running_loop() is not self:
            self._outer_state = self._own_state.install()

    def _select_hidden[T](self, select: Callable[[float | None], T], timeout: float | None) -> T:
        """Wait for I/O without relying on the tracer, which is removed if it gets an interrupt."""
        self.hide()
        events = select(timeout)
        self.show()
        greenlet = sys.modules["greenlet"]
        if greenlet.gettrace() is None:
            greenlet.settrace(_Tracer(None))
        return events
