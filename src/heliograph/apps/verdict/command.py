# SPDX-License-Identifier: Apache-2.0
"""Run a command that sends its telemetry here, and wait for all that it has started."""

from __future__ import annotations

import ctypes
import json
import os
import queue
import shlex
import signal
import subprocess
import sys
import threading
import time
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Final

from heliograph._util.hosts import reachable
from heliograph.apps.collect.started_program import sitecustomize

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from heliograph.apps.collect import Address, Receiver

# What a signal has of its own would win over the endpoint for all; the credentials are another's.
_DROPPED: Final = ("ENDPOINT", "HEADERS", "CERTIFICATE", "CLIENT_KEY", "INSECURE")
_KINDS: Final = ("TRACES", "METRICS", "LOGS")
_ADOPT_ORPHANS: Final = 36  # PR_SET_CHILD_SUBREAPER of Linux
_PATIENCE: Final = 10.0

# Milliseconds between two exports of a started program. Its user waits for the first trace; the
# SDKs' own 5 seconds suit a collector.
_SOON: Final = "500"

# What a run waits for, besides signals.
DATA: Final = "data"
_ENDED: Final = "ended"
_LEFT: Final = "left"

# Our choice: longer than the 5 seconds for which OpenTelemetry's SDKs collect spans.
_QUIET: Final = 7.0
_DRAINING: Final = 10.0
# A command that has got the signal itself may need this long to send its last data.
_PASS_ON: Final = 10.0


def environment(given: Mapping[str, str], address: Address, *, grpc: bool) -> dict[str, str]:
    """Return the variables that make OpenTelemetry's SDKs, and heliograph, send to a receiver.

    The protocols that `given` names stay. `grpc` says that the receiver takes gRPC alone.
    OpenTelemetry's configuration file names another collector, so the command does not get it.
    """
    prefix = "OTEL_EXPORTER_OTLP_"
    made = {
        name: value
        for name, value in given.items()
        if not (name.startswith(prefix) and name.endswith(_DROPPED)) and name != "OTEL_CONFIG_FILE"
    }
    host = reachable(address.host)
    made[f"{prefix}ENDPOINT"] = f"http://{type(address)(host, address.port)}"
    made.setdefault(f"{prefix}PROTOCOL", "grpc" if grpc else "http/protobuf")
    for kind in _KINDS:
        made.setdefault(f"OTEL_{kind}_EXPORTER", "otlp")
    # A proxy would be asked for this machine's own address.
    for name in ("no_proxy", "NO_PROXY"):
        made[name] = ",".join(filter(None, [given.get(name), host]))
    return made


def exporting(given: Mapping[str, str], reasons: Path) -> dict[str, str]:
    """Return the variables that make web services in Python export, without a changed line.

    Each process that gets a request writes into the folder `reasons` why nothing may arrive of it.
    """
    paths = [str(Path(sitecustomize.__file__).parent), given.get("PYTHONPATH", "")]
    return {
        "OTEL_BSP_SCHEDULE_DELAY": _SOON,
        "OTEL_BLRP_SCHEDULE_DELAY": _SOON,
        **given,
        "PYTHONPATH": os.pathsep.join(filter(None, paths)),
        sitecustomize.REASONS: str(reasons),
        sitecustomize.REQUIREMENT: _requirement(),
    }


def _requirement() -> str:
    """What makes pip install heliograph again from where it was installed from here."""
    sources = [
        each.read_text("direct_url.json") for each in metadata.distributions(name="heliograph")
    ]
    source = json.loads(sources[0] or "{}") if sources else {}
    if not source:
        return "heliograph[otel]"
    if repository := source.get("vcs_info"):
        source["url"] = f"{repository['vcs']}+{source['url']}@{repository['commit_id']}"
    return f"heliograph[otel] @ {source['url']}"


def hiding(variables: Mapping[str, str]) -> list[str]:
    """Those variables of a command that keep telemetry from being sent here, with their values."""
    hides: dict[str, Callable[[str], bool]] = {
        "OTEL_SDK_DISABLED": lambda value: value == "true",
        "OTEL_TRACES_SAMPLER": lambda value: value.endswith("always_off"),
        **dict.fromkeys(
            [f"OTEL_{kind}_EXPORTER" for kind in _KINDS],
            lambda value: bool(value) and "otlp" not in value,
        ),
    }
    given = {name: variables.get(name, "").strip() for name in hides}
    return [f"{name}={value}" for name, value in given.items() if hides[name](value.lower())]


class Command:
    """A running command. Its `status` is negative if a signal ended it.

    It adopts and reaps all processes that descend from this one. So this one must have no other
    children.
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
        """Start it.

        Another thread calls `ended` when the command has ended, with whether processes that it has
        started still run; and again when these have ended, too. If `quiet`, its standard output
        goes to standard error.
        """
        self.text = shlex.join(arguments)
        self.status = None
        self._ended = ended
        self._adopts = _adopt_orphans()
        self._process = subprocess.Popen(  # noqa: S603 - the user's own command
            arguments, env=variables, stdout=sys.stderr.fileno() if quiet else None
        )
        threading.Thread(target=self._wait, name="heliograph-command", daemon=True).start()

    def __str__(self) -> str:
        return self.text

    @property
    def failure(self) -> str:
        """How it failed; empty if it did not."""
        if not self.status:
            return ""
        if self.status > 0:
            return f"`{self}` ended with status {self.status}"
        return f"`{self}` was ended by {signal.Signals(-self.status).name}"

    def signal(self, number: int) -> None:
        """Pass a signal on, unless the terminal has sent it to the command itself."""
        if number == signal.SIGINT and _in_foreground():
            return
        self._process.send_signal(number)

    def end(self) -> None:
        """End it, if it still runs; kill it if it does not obey."""
        if self._process.poll() is None:
            self._process.terminate()
            try:
                self._process.wait(_PATIENCE)
            except subprocess.TimeoutExpired:
                self._process.kill()

    def _wait(self) -> None:
        self.status = self._process.wait()
        if sys.platform == "linux" and self._adopts and not _all_ended(os.WNOHANG):
            self._ended(True)
            _all_ended(0)
        self._ended(False)


class Run:
    """Waits until all has arrived. `happened` takes `DATA` for each batch, and signals' numbers."""

    def __init__(
        self, note: Callable[[str], None], duration: float | None, until_idle: float | None
    ) -> None:
        self._waiting: queue.SimpleQueue[str | int] = queue.SimpleQueue()
        self.happened: Callable[[str | int], None] = self._waiting.put
        self._note = note
        self._duration = duration
        self._until_idle = until_idle
        self.interrupted: bool = False

    def wait(self, receiver: Receiver, command: Command | None = None) -> bool:
        """Wait for the end; return whether it came in time, or no time was set."""
        end = None if self._duration is None else time.monotonic() + self._duration
        until_idle, idle, passed_on = self._until_idle, None, None
        number = 0
        while True:
            now = time.monotonic()
            if idle is not None and idle <= now:
                return True
            if end is not None and end <= now:
                return False
            if passed_on is not None and passed_on <= now and command is not None:
                command.signal(number)
                passed_on = None
            moments = [each for each in (end, idle, passed_on) if each is not None]
            try:
                what = self._waiting.get(timeout=max(0.0, min([*moments, now + 3600.0]) - now))
            except queue.Empty:
                continue
            if isinstance(what, int):
                self.interrupted = True
                if command is None or command.status is not None:
                    return True
                # Terminals, and some others, send the signal to the command as well.
                number, passed_on = what, time.monotonic() + _PASS_ON
            elif what == _ENDED:
                # What the last program sent before it ended may still be read.
                receiver.drain(_DRAINING)
                return True
            elif what == _LEFT:
                until_idle = until_idle or _QUIET
                self._note(
                    f"`{command}` has ended, but processes that it started still run. "
                    f"Waiting until nothing arrives for {until_idle:g} s."
                )
                idle = time.monotonic() + until_idle
            elif until_idle is not None and (command is None or command.status is not None):
                idle = time.monotonic() + until_idle

    def ended(self, left: bool) -> None:
        """Take note that a command has ended; see `Command`."""
        self.happened(_LEFT if left else _ENDED)

    def command(self, receiver: Receiver, command: Command) -> list[str]:
        """Wait for a command, end it, and return why it fails the run."""
        try:
            in_time = self.wait(receiver, command)
        finally:
            command.end()
        if self.interrupted:
            return [f"`{command}` was interrupted"]
        if not in_time:
            return [f"`{command}` did not end within {self._duration:g} s"]
        return [command.failure] if command.failure else []


def _adopt_orphans() -> bool:
    """Make processes whose parent has ended children of this one, where the system can do that."""
    if not sys.platform.startswith("linux"):
        return False
    return bool(ctypes.CDLL(None).prctl(_ADOPT_ORPHANS, 1, 0, 0, 0) == 0)


def _all_ended(options: int) -> bool:
    """Return whether no child runs any more; wait for that unless `options` say otherwise."""
    try:
        while os.waitpid(-1, options)[0]:
            pass
    except ChildProcessError:
        return True
    return False


def _in_foreground() -> bool:
    if sys.platform == "win32":
        return True  # its consoles send an interrupt to all their programs
    try:  # not standard input, which may be a file
        terminal = os.open(os.ctermid(), os.O_RDONLY | os.O_NOCTTY)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    finally:
        os.close(terminal)
