# SPDX-License-Identifier: Apache-2.0
"""Ends the export before a signal ends the process.

*   SIGTERM and SIGHUP get a handler here if they have none: it ends the export, then lets the
    signal end the process as it would have done. So does SIGINT where it raises no
    KeyboardInterrupt: gunicorn's workers of uvicorn have its default handling.
*   After uvicorn has handled SIGTERM and has stopped, it restores the previous handling and raises
    the signal again. That second signal is held back until `atexit` has done its work.
*   When gunicorn or uvicorn stops while a long request is under way, it waits for that request,
    until something kills it. So the process exports from the signal on, too.
*   A pool terminates its workers while they wait or end; see `repeat_sigterm`.
"""

from __future__ import annotations

import os
import re
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from functools import partial
from multiprocessing import active_children
from multiprocessing.process import BaseProcess
from pathlib import Path
from traceback import walk_stack
from typing import TYPE_CHECKING, Any, Final

from heliograph.otel.process.forks import PROCESS_INITIALIZED, restart_after_other_hooks
from heliograph.otel.process.shutdown import (
    Shutdown,
    ends,
    in_callbacks,
    shut_down_and_wait,
    waited_for,
)

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType

_DEADLY: Final = tuple(
    getattr(signal, name) for name in ("SIGTERM", "SIGHUP", "SIGINT") if hasattr(signal, name)
)
# Seconds until a signal is tried again that came in the middle of an update.
_AGAIN: Final = 0.01
# Seconds between two tries of a signal that Python may have missed.
_MISSED: Final = 0.2
# Seconds for which a signal's handler waits before it lets the main thread go on for a moment, if
# that thread may hold the lock which the end waits for.
_SLICE: Final = 0.5
# The modules whose locks the end takes. An instrumentation holds none while it calls its library.
_LOCKING: Final = re.compile(r"(heliograph|opentelemetry(?!\.instrumentation)|prometheus_client)\b")
# The modules that call the program's code while they hold a lock which the end takes.
_LOCKING_AROUND: Final = {"logging", "importlib._bootstrap"}

_held: Final[set[int]] = set()
_by_signal: Final[list[tuple[Shutdown, int, list[BaseProcess]]]] = []
"""The end that a signal has begun, that signal, and the children that the process had then."""
_on_its_way: Final[dict[int, object]] = {}
"""The signals that `_come_back` sends until their handler runs."""


def follow_signals() -> None:
    """Set the handlers. Call this again when something else may have changed them."""
    if sys.platform == "win32":
        return  # a program that ends another one sends no signal there
    if threading.current_thread() is not threading.main_thread():
        return  # Python lets no other thread change how signals are handled
    for number in _DEADLY:
        present = signal.getsignal(number)
        module = getattr(present, "__module__", None) or ""
        # After uvicorn, an interrupt is an exception, but for gunicorn's workers.
        raised_again = number != signal.SIGINT or "gunicorn.arbiter" in sys.modules
        with suppress(ValueError):  # an interpreter beside the main one can't handle signals
            if present is signal.SIG_DFL and not _is_handled_in_c(number):
                signal.signal(number, _end_by)
            elif raised_again and module.startswith("uvicorn.") and callable(present):
                signal.signal(number, partial(_stop_by, export_first(present)))
            elif module.startswith("gunicorn.workers.") and callable(present):
                signal.signal(number, export_first(present))
                signal.siginterrupt(number, False)  # as gunicorn has it


def export_first(handler: Callable[..., None]) -> Callable[..., None]:
    """Export from the signal on: the server waits for long requests, until something kills it."""

    def handle(*arguments: Any) -> None:
        Shutdown("killed soon")
        handler(*arguments)

    return handle


def _is_handled_in_c(number: int) -> bool:
    """Whether the program around Python, such as uWSGI, handles a signal; Python doesn't know."""
    try:
        status = Path("/proc/self/status").read_text("ascii", "replace")
    except OSError:  # pragma: no cover - other systems
        return False
    caught = re.search(r"^SigCgt:\s*([0-9a-f]+)$", status, re.MULTILINE)
    return caught is not None and bool(int(caught[1], 16) >> (number - 1) & 1)


def _end_by(number: int, frame: FrameType | None) -> None:
    _on_its_way.pop(number, None)
    if not PROCESS_INITIALIZED[0]:
        # A child whose exporter has not restarted has only its parent's data in its queues.
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        return
    if waited_for or not (_by_signal or all(may_end() for _, may_end in ends)):
        _come_back(number)
        return
    if os.getpid() == 1:
        # The first process of a container: Linux ignores the default handling there. So the program
        # goes on until it is killed, mostly ten seconds later.
        shut_down_and_wait("killed soon")
        return
    if not _by_signal:
        children = active_children()
        _by_signal.append((Shutdown("now"), number, children))
    while not _by_signal[0][0].wait(_SLICE):
        if (in_callbacks or _may_hold_a_lock(frame)) and _come_back(number):
            return
    _die()


def _may_hold_a_lock(frame: FrameType | None) -> bool:
    """Whether a signal has interrupted code whose locks the end needs, and not the program's."""
    modules = [str(each.f_globals.get("__name__", "")) for each, _ in walk_stack(frame)]
    beyond_python = (
        name for name in modules if name and name.partition(".")[0] not in sys.stdlib_module_names
    )
    return bool(_LOCKING.match(next(beyond_python, "")) or _LOCKING_AROUND.intersection(modules))


def _die() -> None:
    end, number, children = _by_signal[0]
    end.wait()
    # Other threads have gone on. A pool has replaced the workers that a signal to its whole group
    # has ended, and the new ones would take tasks for a program that is gone.
    for child in set(active_children()).difference(children):
        child.terminate()
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)


def _come_back(number: int) -> bool:
    """Let the main thread go on for a bit: the handler runs in the middle of whatever it does."""
    if sys.platform == "win32":  # signals are not followed there
        return False
    main = threading.main_thread().ident or 0
    mine = _on_its_way[number] = object()

    def send() -> None:
        # Python misses a signal that comes just as the main thread begins to wait for a lock.
        # Without the GIL, on a busy machine, that moment lasts longer than `_AGAIN`.
        while _on_its_way.get(number) is mine:
            signal.pthread_kill(main, number)
            time.sleep(_MISSED)
            if signal.getsignal(number) is not _end_by:
                return  # the program's own handler has it now, and must get it once

    again = threading.Timer(_AGAIN, send)
    again.daemon = True
    try:
        again.start()
    except RuntimeError:  # the interpreter ends already, and starts no thread any more
        return False
    return True


_wakeup: Final[list[int]] = []
"""The socket to which Python writes the number of each signal, in a worker of a pool."""
_handled: Final[list[None]] = []
"""Has an item once the program's handler has got SIGTERM, so that it does not get it twice."""


def repeat_sigterm() -> None:
    """Repeat SIGTERM until its handler runs, in a worker of `multiprocessing.Pool`.

    A pool takes the lock for which its workers wait, terminates them, and waits for their end.
    A worker that has just woken up for that lock misses the signal, and waits again: Python calls
    a handler only if the signal ends the wait. Other processes keep their one wakeup descriptor
    for their event loops.

    The program's own handler is wrapped, so that its `sys.exit` does not skip the last export.
    """
    if sys.platform == "win32" or _wakeup:
        return
    with suppress(OSError, RuntimeError, ValueError):  # no descriptor, no thread, not the main one
        heard, end = socket.socketpair()  # no pipe: under gevent, reading one stops all threads
        heard.settimeout(None)
        end.setblocking(False)
        told = end.detach()
        threading.Thread(target=_repeat, args=(heard,), name="heliograph-end", daemon=True).start()
        other = signal.set_wakeup_fd(told, warn_on_full_buffer=False)
        _wakeup.append(told)
        if other != -1:
            signal.set_wakeup_fd(other)
        _follow_own(ending=False)
        run = BaseProcess.run

        def run_then_follow(self: BaseProcess) -> None:
            try:
                run(self)
            finally:
                _follow_own(ending=True)  # also a handler that the pool's initializer has set

        processes: Any = BaseProcess  # the class: a spawned worker does not have its object yet
        processes.run = run_then_follow


def _follow_own(*, ending: bool) -> None:
    own = signal.getsignal(signal.SIGTERM)
    if callable(own) and own is not _end_by:
        with suppress(ValueError):  # not the main thread
            signal.signal(signal.SIGTERM, partial(_call_own, own, ending))


def _call_own(
    own: Callable[[int, Any], object], ending: bool, number: int, frame: FrameType | None
) -> None:
    _handled[:] = [None]
    try:
        own(number, frame)
    except SystemExit:
        if not ending:
            raise
        # A pool also terminates workers that are ending already. The exception would skip their
        # finalizers, and with them the last export.
        signal.signal(number, _end_by)
        _end_by(number, frame)


def _repeat(heard: socket.socket) -> None:
    while numbers := heard.recv(512):
        if signal.SIGTERM in numbers:
            time.sleep(_MISSED)
            handler = signal.getsignal(signal.SIGTERM)
            is_ours = getattr(handler, "func", handler) in (_end_by, _call_own)
            if is_ours and not _by_signal and not _handled:
                _come_back(signal.SIGTERM)


def _stop_by(handler: Callable[[int, Any], object], number: int, frame: FrameType | None) -> None:
    if sys.platform != "win32":
        # Blocked in this thread alone: a signal from outside still finds another one.
        signal.pthread_sigmask(signal.SIG_BLOCK, {number})
    _held.add(number)
    handler(number, frame)


def release_signals() -> None:
    """End by a signal that has come: one that uvicorn has handled, or that `_come_back` sends."""
    if _by_signal:
        _die()
    if sys.platform != "win32" and _held:
        held = _held.copy()
        _held.clear()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, held)


def forget_signals() -> None:
    """Forget, in the child of a fork, the signals that the parent has got."""
    _by_signal.clear()
    _handled.clear()
    in_callbacks.clear()
    waited_for.clear()  # or a child forked during its parent's end would put off each signal
    release_signals()


# Python forgets the signals that a child has caught in its first moments. A child that is
# terminated at once would live on, and its parent would wait for it. So they are blocked meanwhile.
if sys.platform != "win32":
    _forking: Final = threading.local()

    def _before_fork() -> None:
        ours = {number for number in _DEADLY if signal.getsignal(number) is _end_by}
        _forking.blocked = ours - signal.pthread_sigmask(signal.SIG_BLOCK, ())
        signal.pthread_sigmask(signal.SIG_BLOCK, _forking.blocked)

    def _after_fork() -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, vars(_forking).pop("blocked", ()))

    def _after_fork_in_child() -> None:
        # Or the child's signals would be repeated to its parent.
        if _wakeup and (other := signal.set_wakeup_fd(-1)) != _wakeup.pop():
            signal.set_wakeup_fd(other)
        _after_fork()

    os.register_at_fork(
        before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child
    )
    restart_after_other_hooks()  # or the child's new threads would inherit the block
