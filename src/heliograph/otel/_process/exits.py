# SPDX-License-Identifier: Apache-2.0
"""Exit hooks that run the final flush when the process exits.

*   On a normal exit, the flush runs after the other `atexit` handlers, because they may emit
    events.
*   For termination by a signal, see `signals`.
*   The children of `multiprocessing`, Airflow, Celery, RQ and Spark exit through `os._exit`, which
    is wrapped.
*   A process that was forked from a thread other than the main thread exits with its last thread.
    Our threads have to stop when the application's have, or the process would never exit.

There is no flush on SIGKILL. `os._exit` only flushes in a child of `multiprocessing`, or in a
process that has imported one of `_FORKING_MODULES`.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from multiprocessing import parent_process
from multiprocessing import util as multiprocessing_util
from typing import Final, NoReturn

from heliograph._util.at_exit import final_callbacks
from heliograph.otel._process.data_loaders import FINALIZER_PRIORITY, stop_persistent_workers
from heliograph.otel._process.forks import PROCESS_INITIALIZED, register_after_fork
from heliograph.otel._process.gevent_support import is_patched_late
from heliograph.otel._process.hooks import hook, is_enabled, process_hooks
from heliograph.otel._process.shutdown import (
    ShutdownPhase,
    deadline_factories,
    is_shutting_down,
    shut_down_and_wait,
    shutdown_functions,
    start_thread,
    stop_thread,
)
from heliograph.otel._process.signals import (
    has_termination_handler,
    install_handlers,
    patch_servers,
    redeliver_missed_sigterm,
    release_signals,
    reset_signals_in_child,
    restore_handlers,
)

EXIT_TIMEOUT: Final = 2.0
"""The default `exit_timeout` in seconds, chosen so that the whole exit takes at most 3 seconds."""
# The modules whose child processes exit through `os._exit`.
_FORKING_MODULES: Final = (
    "airflow.sdk.execution_time.supervisor",  # only runs the exit handlers added after the fork
    "billiard.process",  # Celery's pool
    "rq.worker",
    "pyspark.worker",
    "pyspark.worker_util",  # the only one in the workers that plan a Python data source
)
# The forking thread is polled because `multiprocessing` stops it manually, which `Thread.join`
# would interfere with.
_THREAD_POLL_INTERVAL_S: Final = 0.2

_original_pid: Final = os.getpid()
_original_main_thread: Final = threading.main_thread()
_original_exit: Callable[[int], NoReturn] = os._exit


class ExitHooks:
    """Arranges for a function to be called when the process exits.

    Args:
        shut_down: The shutdown function.
        deadline: Called when shutdown starts. It returns a function that returns the deadline on
            the monotonic clock.
    """

    def __init__(
        self,
        shut_down: Callable[[ShutdownPhase], object],
        deadline: Callable[[], Callable[[], float]],
    ) -> None:
        self._shut_down = shut_down
        self._deadline = deadline
        self._is_installed = False
        self._flushes_at_exit = False
        self._exit_timeout = 0.0

    def install(self) -> None:
        """Install the enabled hooks that are missing.

        The application may have imported a server or replaced a signal handler since the last call.
        """
        self._exit_timeout = self._deadline()() - time.monotonic()
        if not shutdown_functions:
            self._register_callbacks()
        if not self._is_installed:
            self._is_installed = True
            _start_threads()
            redeliver_missed_sigterm()
        elif is_patched_late():  # a native thread can't wake a new bridge's greenlets
            stop_thread()
            start_thread()
        if not self._flushes_at_exit and is_enabled("atexit"):
            self._flushes_at_exit = True
            atexit.register(_before_other_exit_handlers)
        _patch_os_exit()
        patch_servers()
        install_handlers()

    def uninstall(self) -> None:
        """Undo `install`, except for the patches, which `Hooks.restore` undoes."""
        restore_handlers()
        atexit.unregister(_before_other_exit_handlers)
        stop_thread()
        self._is_installed = False
        self._flushes_at_exit = False

    def _register_callbacks(self) -> None:
        """Register the permanent callbacks, which are idle while the hooks are uninstalled."""
        shutdown_functions.append(self._shut_down)
        deadline_factories.append(self._deadline)
        final_callbacks.append(self._after_other_exit_handlers)
        multiprocessing_util.register_after_fork(self, ExitHooks._prepare_pool_worker)
        register_after_fork(self._restart_in_child)
        self._register_finalizer()
        # A child of `multiprocessing` starts without finalizers.
        multiprocessing_util.register_after_fork(self, ExitHooks._register_finalizer)

    def _register_finalizer(self) -> None:
        multiprocessing_util.Finalize(
            None, self._stop_data_loaders, exitpriority=FINALIZER_PRIORITY
        )

    def _stop_data_loaders(self) -> None:
        # The bridges may have shut down by now, but those in the workers haven't.
        if is_enabled("atexit"):
            stop_persistent_workers(time.monotonic() + self._exit_timeout)

    def _after_other_exit_handlers(self) -> None:
        if self._flushes_at_exit:
            shut_down_and_wait("last")
        _restore_interrupt_status()
        release_signals()

    def _prepare_pool_worker(self) -> None:
        if self._is_installed or has_termination_handler():
            redeliver_missed_sigterm()

    def _restart_in_child(self) -> None:
        reset_signals_in_child()
        if self._is_installed:
            _start_threads()
            patch_servers()


def is_worker_exiting() -> bool:
    """Return whether the automatic flush is running in a child of a pool or a task queue."""
    is_child = parent_process() is not None or os.getpid() != _original_pid
    return is_child and _may_be_worker() and is_shutting_down()


def _may_be_worker() -> bool:
    return parent_process() is not None or any(name in sys.modules for name in _FORKING_MODULES)


def _before_other_exit_handlers() -> None:
    install_handlers()  # an event loop that closes removes handlers, and a signal may still arrive
    shut_down_and_wait("first")


def _restore_interrupt_status() -> None:
    """Ensure that an unhandled KeyboardInterrupt still ends the process with SIGINT.

    Shells rely on that status to abort a script. CPython remembers the interrupt in a flag, but
    older versions reset it whenever a string is executed, as when the final export imports a module
    that defines a dataclass. Executing a string that raises KeyboardInterrupt sets it again.
    """
    is_interactive = hasattr(sys, "ps1")
    if getattr(sys, "last_type", None) is KeyboardInterrupt and not is_interactive:
        with suppress(KeyboardInterrupt):
            exec("raise KeyboardInterrupt")  # noqa: S102


@hook("os_exit")
def _patch_os_exit() -> None:
    process_hooks.patch(os, "_exit", _wrap_os_exit)


def _wrap_os_exit(original: Callable[[int], NoReturn]) -> Callable[[int], NoReturn]:
    global _original_exit  # noqa: PLW0603 - like `os._exit`, it belongs to the process
    if original is not _flush_and_exit:
        _original_exit = original
    return _flush_and_exit


def _flush_and_exit(status: int) -> NoReturn:
    """Replace `os._exit`. This is not a closure, so that `os._exit` can still be pickled."""
    try:
        if _may_be_worker() and PROCESS_INITIALIZED[0]:
            install_handlers()  # as in `_before_other_exit_handlers`
            shut_down_and_wait()
            release_signals()
    finally:
        _original_exit(status)


def _start_threads() -> None:
    start_thread()
    if threading.main_thread() is not _original_main_thread:
        threading.Thread(
            target=_stop_with_forking_thread, name="heliograph-otel-end", daemon=True
        ).start()


def _stop_with_forking_thread() -> None:
    forking_thread = threading.main_thread()
    # As in a normal exit, wait for the non-daemon threads too.
    while any(thread is forking_thread or not thread.daemon for thread in threading.enumerate()):
        time.sleep(_THREAD_POLL_INTERVAL_S)
    shut_down_and_wait()
    stop_thread()
