# SPDX-License-Identifier: Apache-2.0
"""Signal handlers that run the final flush before a signal terminates the process.

*   SIGTERM, SIGHUP and SIGINT get a handler if their disposition is `SIG_DFL`. The handler starts
    the flush in a thread and waits briefly. The main thread then resumes, as if the signal had
    arrived later, because it may hold a lock that the flush needs. When the flush has finished, the
    signal is redelivered and terminates the process.
*   After a graceful shutdown, uvicorn restores the previous handler and raises the signal again,
    and its supervisor may send another one. Where it restores `SIG_DFL`, it gets our handler.
*   gunicorn and uvicorn drain in-flight requests and may be killed while they do, so their handlers
    are wrapped to start flushing periodically.
*   A pool's worker can miss SIGTERM; see `redeliver_missed_sigterm`.

A later handler that chains to ours shuts down the exporter. Nothing is flushed if the signal is
reset to `SIG_DFL`, as by an event loop that closes, or handled in C, as in PyTorch's workers.

Don't add further special cases. An application that conflicts with these handlers can disable the
`signals` hook.
"""

from __future__ import annotations

import os
import re
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from multiprocessing import active_children, current_process
from pathlib import Path
from types import FrameType, SimpleNamespace
from typing import Any, Final, NamedTuple

from heliograph._util.forks.threads import BackgroundThread
from heliograph.otel._process.forks import (
    PROCESS_INITIALIZED,
    restart_after_fork,
    restart_after_other_hooks,
)
from heliograph.otel._process.hooks import guarded, hook, process_hooks
from heliograph.otel._process.lazy_imports import import_lock
from heliograph.otel._process.shutdown import Shutdown, shut_down_and_wait

_TERMINATING_SIGNALS: Final = tuple(
    getattr(signal, name) for name in ("SIGTERM", "SIGHUP", "SIGINT") if hasattr(signal, name)
)
_ASGI_WORKER_MODULE: Final = "gunicorn.workers.gasgi"
_REDELIVERY_INTERVAL_S: Final = 0.2
_MAIN_THREAD_PAUSE_S: Final = 0.5

before_serving: Final[list[Callable[[], None]]] = []
"""Called in a gunicorn worker that has dropped its privileges, before its first request."""


class _ReceivedSignal(NamedTuple):
    """A terminating signal, and an event that is set when its flush has finished."""

    signum: int
    flushed: threading.Event


class _SignalState:
    """The state of the handlers."""

    def __init__(self) -> None:
        self.received: _ReceivedSignal | None = None
        """The first terminating signal."""
        self.wakeup_fd: int | None = None
        """In a pool's worker, the socket to which Python writes the number of each signal."""
        self.replaced: dict[int, tuple[Any, object]] = {}
        """The previous handler of each signal, and ours."""


_state: Final = _SignalState()


@hook("signals")
def install_handlers() -> None:
    """Install the signal handlers. Call this again if other code may have replaced them."""
    if sys.platform == "win32":
        return  # Windows terminates processes without a signal
    if threading.current_thread() is not threading.main_thread():
        return  # only the main thread may install handlers
    for signum in _TERMINATING_SIGNALS:
        current = signal.getsignal(signum)
        module = getattr(current, "__module__", None) or ""
        with suppress(ValueError):  # a subinterpreter can't handle signals
            if current is signal.SIG_DFL and not _is_handled_in_c(signum):
                _replace_handler(signum, _handle_termination)
            elif module.startswith("uvicorn.") and callable(current):
                _replace_handler(signum, _with_periodic_flush(current))
            elif _is_gunicorn_handler(signum, module) and callable(current):
                _replace_handler(signum, _with_periodic_flush(current))
                signal.siginterrupt(signum, False)  # restore gunicorn's setting


def _is_gunicorn_handler(signum: int, module: str) -> bool:
    if module.startswith(("asyncio.", "uvloop.")):  # the ASGI worker leaves signals to its loop
        return signum == signal.SIGTERM and _ASGI_WORKER_MODULE in sys.modules
    return module.startswith("gunicorn.workers.")


def _replace_handler(signum: int, handler: Callable[..., None]) -> None:
    _state.replaced[signum] = signal.signal(signum, handler), handler


def restore_handlers() -> None:
    """Restore the handlers that are still ours, which only the main thread can do."""
    if sys.platform == "win32" or threading.current_thread() is not threading.main_thread():
        return
    while _state.replaced:
        signum, (previous, ours) = _state.replaced.popitem()
        if signal.getsignal(signum) is ours:
            signal.signal(signum, previous)
            if _is_gunicorn_handler(signum, getattr(previous, "__module__", "")):
                signal.siginterrupt(signum, False)


def has_termination_handler() -> bool:
    """Return whether SIGTERM has our handler."""
    return signal.getsignal(signal.SIGTERM) is _handle_termination


def is_terminating() -> bool:
    """Return whether a signal is going to terminate the process once its flush has finished."""
    return _state.received is not None


def _is_handled_in_c(signum: int) -> bool:
    """Return whether C code, such as uWSGI, has installed a handler that Python is unaware of."""
    try:
        status = Path("/proc/self/status").read_text("ascii", "replace")
    except OSError:  # pragma: no cover - systems other than Linux
        return False
    caught = re.search(r"^SigCgt:\s*([0-9a-f]+)$", status, re.MULTILINE)
    return caught is not None and bool(int(caught[1], 16) >> (signum - 1) & 1)


def _handle_termination(signum: int, _frame: FrameType | None) -> None:
    if not PROCESS_INITIALIZED[0]:
        _terminate(signum)  # in a new child, the queued data still belongs to the parent
    elif os.getpid() == 1:
        # Linux ignores `SIG_DFL` for a container's first process, which runs until it is killed.
        Shutdown("killed soon")
    elif _state.received is None:
        flushed = threading.Event()
        _state.received = _ReceivedSignal(signum, flushed)
        try:
            BackgroundThread(
                target=_flush_and_redeliver, args=(signum, flushed), daemon=True
            ).start()
        except RuntimeError:  # the interpreter is shutting down, or the thread limit is reached
            release_signals()
        except AssertionError:  # gevent's hub can't wait, but the thread is already scheduled
            return
        if flushed.wait(_MAIN_THREAD_PAUSE_S):
            _terminate(signum)
    elif _state.received.flushed.is_set():
        _terminate(_state.received.signum)


def _flush_and_redeliver(signum: int, flushed: threading.Event) -> None:
    children = active_children()
    shut_down_and_wait()
    # If the signal went to the whole process group, a pool has replaced its workers by now, and the
    # new ones would be orphaned.
    for child in set(active_children()).difference(children):
        child.terminate()
    flushed.set()
    _redeliver(signum, until=lambda: False)
    # The handler has been replaced, as by a server that was starting. Without the signal, the
    # process would keep running, but export nothing.
    os.kill(os.getpid(), signum)


def _redeliver(signum: int, until: Callable[[], bool]) -> None:
    """Send a signal repeatedly, because Python misses one that arrives just as a wait begins."""
    while not until() and signal.getsignal(signum) is _handle_termination:
        os.kill(os.getpid(), signum)
        time.sleep(_REDELIVERY_INTERVAL_S)


def _terminate(signum: int) -> None:
    signal.signal(signum, signal.SIG_DFL)
    signal.raise_signal(signum)


def release_signals() -> None:
    """Let a deferred signal terminate the process, if there is one."""
    if (received := _state.received) is not None:
        shut_down_and_wait()
        _terminate(received.signum)


def reset_signals_in_child() -> None:
    """Discard the signals that the parent had received before the fork."""
    _state.received = None


# -- gunicorn and uvicorn --------------------------------------------------------------------------


@hook("signals")
def patch_servers() -> None:
    """Patch the imported servers, because they may install their handlers after `configure`."""
    for module, name in ("gunicorn.workers.base", "Worker"), (_ASGI_WORKER_MODULE, "ASGIWorker"):
        if (worker := getattr(sys.modules.get(module), name, None)) is not None:
            process_hooks.patch(worker, "init_signals", _then_install_handlers)
            process_hooks.patch(worker, "load_wsgi", _after_callbacks)
    if worker := getattr(sys.modules.get("gunicorn.workers.ggevent"), "GeventWorker", None):
        process_hooks.patch(worker, "patch", _between_imports)
    uvicorn = sys.modules.get("uvicorn.server")
    if server := getattr(uvicorn, "Server", None):
        # `wraps` preserves `__module__`, by which `install_handlers` recognizes uvicorn's handler.
        process_hooks.patch(
            server, "handle_exit", lambda handler: wraps(handler)(_with_periodic_flush(handler))
        )
        if sys.platform != "win32":
            process_hooks.patch(uvicorn, "signal", _without_default_handlers)


def _then_install_handlers(init_signals: Callable[[Any], None]) -> Callable[[Any], None]:
    def init_and_wrap_signals(self: Any) -> None:
        init_signals(self)
        install_handlers()

    return init_and_wrap_signals


def _after_callbacks(load_wsgi: Callable[[Any], None]) -> Callable[[Any], None]:
    def call_and_load(self: Any) -> None:
        restart_after_fork()
        for callback in before_serving.copy():
            with guarded("Starting a release's metrics before the first request"):
                callback()
        load_wsgi(self)

    return call_and_load


def _between_imports(patch: Callable[[Any], None]) -> Callable[[Any], None]:
    # gevent changes the identity of threads, so an export thread that is in the middle of an import
    # would wait forever for its own module lock.
    def wait_and_patch(self: Any) -> None:
        with import_lock:
            patch(self)

    return wait_and_patch


def _with_periodic_flush(handler: Callable[..., None]) -> Callable[..., None]:
    def flush_and_handle(*arguments: Any) -> None:
        Shutdown("killed soon")
        handler(*arguments)

    return flush_and_handle


def _without_default_handlers(signal_module: Any) -> SimpleNamespace:
    """Return a copy of the `signal` module that installs our handler instead of `SIG_DFL`.

    A worker imports the application after uvicorn has saved `SIG_DFL`. Replacing that handler after
    uvicorn has restored it would leave a gap, in which a signal terminates without a flush.
    """

    def set_handler(signum: int, handler: Any) -> Any:
        if handler is signal.SIG_DFL and signum in _TERMINATING_SIGNALS:
            _state.replaced[signum] = handler, _handle_termination
            handler = _handle_termination
        return signal_module.signal(signum, handler)

    return SimpleNamespace(vars(signal_module) | {"signal": set_handler})


# -- Pools and forks -------------------------------------------------------------------------------


@hook("signals")
def redeliver_missed_sigterm(*_: object) -> None:
    """In a worker of `multiprocessing.Pool`, redeliver SIGTERM until our handler has run.

    A pool acquires the lock that its workers wait for, terminates them and joins them. Python only
    runs a handler if the signal interrupts the wait, so a worker that has just been woken for that
    lock misses the signal and blocks forever. Detecting this requires the process's only wakeup
    file descriptor. Event loops need that too, so this workaround is limited to pool workers.
    """
    is_pool_worker = "PoolWorker" in current_process().name
    if sys.platform == "win32" or _state.wakeup_fd is not None or not is_pool_worker:
        return
    with suppress(OSError, RuntimeError, ValueError):  # resource limits, or not the main thread
        reader, writer = socket.socketpair()  # under gevent, reading a pipe blocks all threads
        reader.settimeout(None)
        writer.setblocking(False)
        descriptor = writer.detach()
        BackgroundThread(
            target=_watch_wakeup_fd, args=(reader,), name="heliograph-end", daemon=True
        ).start()
        previous = signal.set_wakeup_fd(descriptor, warn_on_full_buffer=False)
        _state.wakeup_fd = descriptor
        if previous != -1:
            signal.set_wakeup_fd(previous)


def _watch_wakeup_fd(reader: socket.socket) -> None:
    while signums := reader.recv(512):
        if signal.SIGTERM in signums:
            time.sleep(_REDELIVERY_INTERVAL_S)
            _redeliver(signal.SIGTERM, until=lambda: _state.received is not None)


# Python discards the signals that a child catches right after a fork. A child that is terminated
# immediately would survive and block its parent, so our signals are blocked during the fork.
if sys.platform != "win32":
    _forking: Final = threading.local()

    def _block_before_fork() -> None:
        handled = {
            signum
            for signum in _TERMINATING_SIGNALS
            if signal.getsignal(signum) is _handle_termination
        }
        _forking.blocked = handled - signal.pthread_sigmask(signal.SIG_BLOCK, ())
        signal.pthread_sigmask(signal.SIG_BLOCK, _forking.blocked)

    def _unblock_after_fork() -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, vars(_forking).pop("blocked", ()))

    def _unblock_in_child() -> None:
        # With the inherited wakeup descriptor, the child's signals would be sent to its parent.
        if _state.wakeup_fd is not None:
            previous = signal.set_wakeup_fd(-1)
            if previous != _state.wakeup_fd:
                signal.set_wakeup_fd(previous)
            _state.wakeup_fd = None
        _unblock_after_fork()

    os.register_at_fork(
        before=_block_before_fork,
        after_in_parent=_unblock_after_fork,
        after_in_child=_unblock_in_child,
    )
    restart_after_other_hooks()  # otherwise, the child's new threads would inherit the mask
