# SPDX-License-Identifier: Apache-2.0
"""The server behind `web.serve`, and the rules for which worker holds its port.

The kernel decides who holds the port: every worker that can read the totals keeps trying to bind
it. The one that succeeds then takes the port's lock in the shared directory. From that lock, the
other workers know that their own service uses the port, so they don't report a conflict. The kernel
releases both however a process exits, and a forked child keeps neither.
"""

from __future__ import annotations

import errno
import logging
import os
import socket
import sys
import threading
import time
from typing import Final

from heliograph._util.forks.threads import BackgroundThread
from heliograph._util.hosts import is_host
from heliograph._util.public_classes import set_module
from heliograph.metrics._aggregate import attached
from heliograph.metrics._shared.directory import PORT_LOCKS, SharedDirectory
from heliograph.metrics.errors import DirectoryError
from heliograph.web._metrics_endpoint import show_process_metrics
from heliograph.web._routes import METRICS_ROUTE
from heliograph.web._scrape_listener import POLL_INTERVAL_S, Listener

__all__ = ["MetricsServer"]

_log: Final = logging.getLogger("heliograph.web")
_CONFLICT_TIMEOUT_S: Final = 3.0
"""How long a port may be in use without its lock, as when its worker is starting or exiting."""
_SHUTDOWN_TIMEOUT_S: Final = 5.0
"""Bounds the wait of a signal handler whose thread holds a lock that the server's thread needs."""
_CONFLICT_FIX: Final = (
    "Workers can share a port if each calls otel.configure before web.serve, with the same shared "
    "directory (multiprocess_dir or HELIOGRAPH_MULTIPROCESS_DIR). If child processes import the "
    'main module, call web.serve under `if __name__ == "__main__":`. A reloader runs the '
    "application twice, so turn it off or set the directory. Another service needs its own port"
)


@set_module("heliograph.web")
class MetricsServer:
    """A running `/metrics` server, which `web.serve` creates.

    Attributes:
        port: The port number. If 0 was requested, it is the one that the system has chosen.
    """

    def __init__(self, host: str, port: int) -> None:
        _validate_address(host, port)
        self.port: int = port
        self._host = host
        self._listener: Listener | None = None
        self._locked_directory: SharedDirectory | None = None
        self._has_shared_totals = False
        self._warned: set[str] = set()
        self._pid = os.getpid()
        self._stopping = threading.Event()
        try:
            addresses = socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM)
            family, _, _, _, address = addresses[0]
            self._family: socket.AddressFamily = family
            self._address: tuple[object, ...] = address
            self._start_listening()
        except OSError as failure:
            raise OSError(failure.errno, self._describe(failure)) from failure
        self._thread = BackgroundThread(target=self._run, name="heliograph-serve", daemon=True)
        try:
            self._thread.start()
        except RuntimeError:
            self._release_port()
            raise

    def shutdown(self) -> None:
        """Stop serving, and free the port before returning. Another worker then takes it over.

        It has no effect if it is called again, or in a forked child.
        """
        if self._pid == os.getpid():
            self._stopping.set()
            self._thread.join(_SHUTDOWN_TIMEOUT_S)

    def _start_listening(self) -> None:
        """Make the first attempt in the caller's thread, so that a conflict can be raised."""
        deadline = time.monotonic() + _CONFLICT_TIMEOUT_S
        create = _may_create_directory()
        is_first_root_start = not create and _lacks_directory()
        while True:
            try:
                self._claim_port(create=create)
            except OSError as failure:
                may_be_a_worker = self._has_shared_totals and failure.errno == errno.EADDRINUSE
                is_late = time.monotonic() > deadline
                if may_be_a_worker and is_late and is_first_root_start:
                    return  # a busy holder may not have taken the lock yet, so the thread retries
                if not may_be_a_worker or is_late:
                    raise
                create = True  # a worker that holds the port needs the directory to take its lock
                time.sleep(POLL_INTERVAL_S)
            else:
                return

    def _run(self) -> None:
        last_success = time.monotonic()
        try:
            while not self._stopping.is_set():
                if self._listener is None:
                    self._stopping.wait(POLL_INTERVAL_S)
                else:
                    self._listener.handle_request()
                try:
                    self._claim_port()
                    last_success = time.monotonic()
                except OSError as failure:
                    if time.monotonic() > last_success + _CONFLICT_TIMEOUT_S:
                        self._warn_once("conflict", self._describe(failure))
        finally:
            self._release_port()

    def _claim_port(self, *, create: bool = False) -> None:
        """Listen unless another worker does, or stop listening if the totals are unreadable.

        Raises:
            OSError: The port can't be bound, and no worker has its lock.
        """
        try:
            directory = self._open_directory(create=create)
        except _BridgeShutDownError:
            self._release_port()
            return
        except DirectoryError as failure:
            self._release_port()
            self._warn_once(
                "unreadable",
                f"This process doesn't serve /metrics on port {self.port} while it can't read the "
                f"workers' totals: {failure}. Any worker that can read them may call web.serve.",
            )
            return
        if self._listener is None:
            address = (self._address[0], self.port, *self._address[2:])
            try:
                routes = dict.fromkeys((METRICS_ROUTE, ""), show_process_metrics)
                self._listener = Listener(self._family, address, routes)
            except OSError as failure:
                is_locked = directory is not None and directory.is_taken(PORT_LOCKS + self.port)
                # Disabled workers have no directory, but must start just like enabled ones.
                is_disabled = os.environ.get("OTEL_SDK_DISABLED", "").strip().lower() == "true"
                if failure.errno == errno.EADDRINUSE and (is_locked or is_disabled):
                    return
                raise
            self.port = self._listener.socket.getsockname()[1]
        if directory is not self._locked_directory:
            self._release_lock()
            if directory is not None and directory.take(PORT_LOCKS + self.port):
                self._locked_directory = directory

    def _open_directory(self, *, create: bool = False) -> SharedDirectory | None:
        """Return the current bridge's shared directory, or None if there is none yet.

        Raises:
            DirectoryError: A scrape would not have the totals of all workers.
        """
        for aggregate in attached():
            if aggregate.workers is not None:
                self._has_shared_totals = True
                return aggregate.workers.open_for_reading(create=create)
        if self._has_shared_totals:
            raise _BridgeShutDownError("the bridge has shut down")
        return None

    def _release_port(self) -> None:
        if self._listener is not None:
            self._listener.server_close()
            self._listener = None
        self._release_lock()

    def _release_lock(self) -> None:
        if self._locked_directory is not None:
            self._locked_directory.leave(PORT_LOCKS + self.port)
            self._locked_directory = None

    def _describe(self, failure: OSError) -> str:
        fix = "Pass an address of this machine as host, and a port that this user may bind"
        if failure.errno == errno.EADDRINUSE:
            fix = _CONFLICT_FIX
        return f"web.serve can't listen on {self._host} port {self.port}: {failure.strerror}. {fix}"

    def _warn_once(self, topic: str, message: str) -> None:
        if topic not in self._warned:
            self._warned.add(topic)
            _log.warning("%s", message)


class _BridgeShutDownError(DirectoryError):
    """The process has left the shared directory, which is normal when it exits."""


def _validate_address(host: object, port: object) -> None:
    if not isinstance(port, int) or isinstance(port, bool):
        raise TypeError(f"web.serve: port must be an integer, got {port!r}")
    if not 0 <= port <= 65535:
        raise ValueError(f"web.serve: port must be between 0 and 65535, got {port}")
    if not isinstance(host, str):
        raise TypeError(f"web.serve: host must be a string, got {host!r}")
    if not is_host(host):
        raise ValueError(
            f"web.serve: invalid host {host!r}: expected a name or an IP address without a port, "
            "such as '0.0.0.0' for all IPv4 interfaces"
        )


def _lacks_directory() -> bool:
    """Return whether the shared directory has yet to be created."""
    return any(
        aggregate.workers is not None and aggregate.workers.instance is None
        for aggregate in attached()
    )


def _may_create_directory() -> bool:
    """Return whether `serve` may create the shared directory before a worker has written to it.

    A root process may be about to fork workers that run as another user, and they couldn't use its
    directory. It therefore listens without the lock, and its thread takes the lock later. Under
    gevent, that thread may not run in time for the next worker, which would report a conflict.
    """
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    is_root = sys.platform != "win32" and os.geteuid() == 0
    return not is_root or (is_patched is not None and is_patched("threading"))
