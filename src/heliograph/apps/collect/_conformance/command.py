# SPDX-License-Identifier: Apache-2.0
"""Run a subprocess that exports to the local receiver, and wait for it and its descendants."""

from __future__ import annotations

import ctypes
import os
import queue
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from heliograph._util.hosts import reachable
from heliograph.apps.collect._started_program import sitecustomize
lazy from heliograph.apps.collect import Address, Receiver

# Per-signal endpoints would override ours, and the credentials are meant for another collector.
_REMOVED_SUFFIXES: Final = ("ENDPOINT", "HEADERS", "CERTIFICATE", "CLIENT_KEY", "INSECURE")
# Earlier SDKs, such as Java's, read the second name.
_CONFIG_FILE_VARIABLES: Final = ("OTEL_CONFIG_FILE", "OTEL_EXPERIMENTAL_CONFIG_FILE")
# The buffer's backlog is meant for another collector, and would be deleted once it is delivered.
_DISK_BUFFER_VARIABLE: Final = "HELIOGRAPH_DISK_BUFFER"
_SIGNAL_NAMES: Final = ("TRACES", "METRICS", "LOGS")
_PR_SET_CHILD_SUBREAPER: Final = 36  # from <linux/prctl.h>
_KILL_TIMEOUT_S: Final = 10.0

# The SDKs' default of 5 seconds is too slow for a user who is waiting to see the first trace.
_SCHEDULE_DELAY_MS: Final = "500"

# The notifications that `Run` receives in addition to signal numbers.
DATA: Final = "data"
_ENDED: Final = "ended"
_DESCENDANTS_REMAIN: Final = "left"

# Longer than the 5 seconds for which OpenTelemetry SDKs batch spans.
_DEFAULT_IDLE_S: Final = 7.0
_DRAIN_TIMEOUT_S: Final = 10.0
# A signal that another thread has received is only handled when the main thread wakes up.
_MAX_WAIT_S: Final = 0.25
# A command that received the signal directly may need this long to flush its data.
_SIGNAL_FORWARD_DELAY_S: Final = 10.0


def environment(base_env: Mapping[str, str], address: Address, *, grpc: bool) -> dict[str, str]:
    """Return `base_env` with the environment variables that direct OTLP exporters to a receiver.

    A protocol set in `base_env` is preserved. `grpc` means that the receiver only accepts gRPC.
    A configuration file is unset, because it would point to another collector.
    """
    prefix = "OTEL_EXPORTER_OTLP_"
    variables = {
        name: value
        for name, value in base_env.items()
        if not (name.startswith(prefix) and name.endswith(_REMOVED_SUFFIXES))
        and name not in _CONFIG_FILE_VARIABLES
        and name != _DISK_BUFFER_VARIABLE
    }
    host = reachable(address.host)
    variables[f"{prefix}ENDPOINT"] = f"http://{type(address)(host, address.port)}"
    variables.setdefault(f"{prefix}PROTOCOL", "grpc" if grpc else "http/protobuf")
    for kind in _SIGNAL_NAMES:
        variables.setdefault(f"OTEL_{kind}_EXPORTER", "otlp")
    # Don't send requests for the local receiver through an HTTP proxy. Clients prefer different
    # spellings of the variable, so one that wasn't set must not hide the other.
    for name in ("no_proxy", "NO_PROXY"):
        hosts = base_env.get(name) or base_env.get(name.swapcase())
        variables[name] = "*" if hosts == "*" else ",".join(filter(None, [hosts, host]))
    return variables


def with_auto_instrumentation(base_env: Mapping[str, str], reasons: Path) -> dict[str, str]:
    """Return `base_env` with the environment variables that auto-instrument Python web services.

    Each process that handles a request reports in the directory `reasons` why it may send no spans.
    """
    paths = [str(Path(sitecustomize.__file__).parent), base_env.get("PYTHONPATH", "")]
    return {
        "OTEL_BSP_SCHEDULE_DELAY": _SCHEDULE_DELAY_MS,
        "OTEL_BLRP_SCHEDULE_DELAY": _SCHEDULE_DELAY_MS,
        **base_env,
        "PYTHONPATH": os.pathsep.join(filter(None, paths)),
        sitecustomize.REASONS: str(reasons),
    }


def suppressing_variables(variables: Mapping[str, str]) -> list[str]:
    """Return the environment variables that suppress telemetry, as `NAME=value` strings."""
    suppressors: dict[str, Callable[[str], bool]] = {
        "OTEL_SDK_DISABLED": lambda value: value == "true",
        "OTEL_TRACES_SAMPLER": lambda value: value.endswith("always_off"),
        **dict.fromkeys(
            [f"OTEL_{kind}_EXPORTER" for kind in _SIGNAL_NAMES],
            lambda value: bool(value) and "otlp" not in value,
        ),
    }
    values = {name: variables.get(name, "").strip() for name in suppressors}
    return [f"{name}={value}" for name, value in values.items() if suppressors[name](value.lower())]


class Command:
    """A running subprocess. Its `status` is negative if it was killed by a signal.

    On Linux, the current process becomes a subreaper and reaps all of its descendants, so it must
    not have other children.
    """

    text: str
    status: int | None

    def __init__(
        self,
        arguments: Sequence[str],
        variables: Mapping[str, str],
        ended: Callable[[bool], None],
        *,
        quiet: bool = False,
    ) -> None:
        """Start the command.

        When the command exits, a background thread calls `ended` with whether any of its
        descendants are still running, and if so, again once they have exited. If `quiet` is set,
        the command's standard output is redirected to standard error.
        """
        self.text = shlex.join(arguments)
        self.status = None
        self._ended = ended
        self._is_subreaper = _adopt_orphans()
        self._process = subprocess.Popen(  # noqa: S603 - the user's own command
            arguments, env=variables, stdout=sys.stderr.fileno() if quiet else None
        )
        threading.Thread(target=self._wait, name="heliograph-command", daemon=True).start()

    def __str__(self) -> str:
        return self.text

    @property
    def failure(self) -> str:
        """A description of the failure, or an empty string if the command has not failed."""
        if not self.status:
            return ""
        if self.status > 0:
            return f"`{self}` exited with status {self.status}"
        try:
            return f"`{self}` was killed by {signal.Signals(-self.status).name}"
        except ValueError:  # most real-time signals have no name
            return f"`{self}` was killed by signal {-self.status}"

    def signal(self, number: int) -> None:
        """Forward a signal, unless the terminal has already sent it to the command."""
        if number == signal.SIGINT and _in_foreground():
            return
        self._process.send_signal(number)

    def end(self) -> None:
        """Terminate the command if it is still running, and kill it after a grace period."""
        if self._process.poll() is None:
            self._process.terminate()
            try:
                self._process.wait(_KILL_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                self._process.kill()

    def _wait(self) -> None:
        self.status = self._process.wait()
        if sys.platform == "linux" and self._is_subreaper and not _reap_children(os.WNOHANG):
            self._ended(True)
            _reap_children(0)
        self._ended(False)


class Run:
    """Waits for a validation run to finish. Call `notify` with `DATA` or a signal number."""

    def __init__(
        self, note: Callable[[str], None], duration: float | None, until_idle: float | None
    ) -> None:
        self._notifications: queue.SimpleQueue[str | int] = queue.SimpleQueue()
        self.notify: Callable[[str | int], None] = self._notifications.put
        self._note = note
        self._duration = duration
        self._until_idle = until_idle
        self.interrupted: bool = False

    def wait(self, receiver: Receiver, command: Command | None = None) -> bool:
        """Wait until the run finishes. Return False if its maximum duration expired first."""
        run_deadline = None if self._duration is None else time.monotonic() + self._duration
        idle_timeout_s = self._until_idle
        idle_deadline: float | None = None
        forward_at: float | None = None
        signal_number = 0
        while True:
            now = time.monotonic()
            if idle_deadline is not None and idle_deadline <= now:
                return True
            if run_deadline is not None and run_deadline <= now:
                return False
            if forward_at is not None and forward_at <= now and command is not None:
                command.signal(signal_number)
                forward_at = None
            deadlines = [
                deadline
                for deadline in (run_deadline, idle_deadline, forward_at)
                if deadline is not None
            ]
            try:
                notification = self._notifications.get(
                    timeout=max(0.0, min([*deadlines, now + _MAX_WAIT_S]) - now)
                )
            except queue.Empty:
                continue
            if isinstance(notification, int):
                self.interrupted = True
                if command is None or command.status is not None:
                    return True
                # The command may have received the signal too, so delay forwarding it.
                signal_number = notification
                forward_at = time.monotonic() + _SIGNAL_FORWARD_DELAY_S
            elif notification == _ENDED:
                # Requests sent just before the exit may not have been read yet.
                receiver.drain(_DRAIN_TIMEOUT_S)
                return True
            elif notification == _DESCENDANTS_REMAIN:
                idle_timeout_s = idle_timeout_s or _DEFAULT_IDLE_S
                self._note(
                    f"`{command}` has exited, but its child processes are still running. "
                    f"Waiting until nothing arrives for {idle_timeout_s:g} s."
                )
                idle_deadline = time.monotonic() + idle_timeout_s
            elif idle_timeout_s is not None and (command is None or command.status is not None):
                idle_deadline = time.monotonic() + idle_timeout_s

    def ended(self, descendants_remain: bool) -> None:
        """Record that the command exited. This is the `ended` callback of `Command`."""
        self.notify(_DESCENDANTS_REMAIN if descendants_remain else _ENDED)

    def command(self, receiver: Receiver, command: Command) -> list[str]:
        """Wait for a command, stop it, and return the reasons why it fails the run."""
        try:
            in_time = self.wait(receiver, command)
            has_exited = command.status is not None
        finally:
            command.end()
        if self.interrupted:
            return [f"`{command}` was interrupted"]
        if not in_time:
            subject = f"the child processes of `{command}`" if has_exited else f"`{command}`"
            return [f"{subject} did not exit within {self._duration:g} s"]
        return [command.failure] if command.failure else []


def _adopt_orphans() -> bool:
    """Become the subreaper of orphaned descendants. Return False if that is not supported."""
    if not sys.platform.startswith("linux"):
        return False
    return bool(ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0)


def _reap_children(options: int) -> bool:
    """Reap children and return whether none remain. Blocks unless `options` is `WNOHANG`."""
    try:
        while os.waitpid(-1, options)[0]:
            pass
    except ChildProcessError:
        return True
    return False


def _in_foreground() -> bool:
    if sys.platform == "win32":
        return True  # Windows sends Ctrl-C to every process attached to the console
    try:  # not standard input, which may be a file
        terminal = os.open(os.ctermid(), os.O_RDONLY | os.O_NOCTTY)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    finally:
        os.close(terminal)
