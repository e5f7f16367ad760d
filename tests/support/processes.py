# SPDX-License-Identifier: Apache-2.0
"""Runs programs and forked children as a user would, without the test run's settings."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.timeouts import WAIT_TIMEOUT_S

REPOSITORY = Path(__file__).parents[2]
"""The root of the checkout."""
EXAMPLES = REPOSITORY / "examples"
BIN = Path(sys.executable).parent
"""The directory of the environment's commands, such as `heliograph` and `gunicorn`."""

_TEST_RUN_VARIABLES = ("COVERAGE", "COV_", "FORCE_COLOR", "HELIOGRAPH", "OTEL_", "PYTEST")


def clean_environment(**variables: str) -> dict[str, str]:
    """Return the environment without the test run's settings, and with warnings as errors."""
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(_TEST_RUN_VARIABLES)
    }
    # Tests deliberately fork processes that have threads.
    warnings = "error,ignore:This process:DeprecationWarning"
    defaults = {"PYTHONUTF8": "1", "PYTHONDONTWRITEBYTECODE": "1", "PYTHONWARNINGS": warnings}
    return {**inherited, **defaults, **variables}


def run_process(
    *command: str | Path, cwd: Path | None = None, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Run a command in a clean environment, and return its exit code, stdout and stderr."""
    return subprocess.run(
        command,
        cwd=cwd,
        env=clean_environment(**variables),
        capture_output=True,
        text=True,
        encoding="utf-8",
        check=False,
    )


def run_python(*arguments: str | Path, cwd: Path = EXAMPLES, **variables: str) -> str:
    """Run Python in a clean environment, assert that it succeeds, and return all of its output."""
    completed = subprocess.run(
        [sys.executable, *arguments],
        cwd=cwd,
        env=clean_environment(**variables),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        encoding="utf-8",
        check=False,
    )
    assert completed.returncode == 0, completed.stdout
    return completed.stdout


@contextmanager
def background_process(
    *command: str | Path, cwd: Path, **variables: str
) -> Iterator[subprocess.Popen[str]]:
    """Run a command in a clean environment, and interrupt it with SIGINT after the block."""
    with subprocess.Popen(
        command,
        cwd=cwd,
        env=clean_environment(PYTHONUNBUFFERED="1", **variables),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        encoding="utf-8",
    ) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            try:
                process.communicate(timeout=WAIT_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()


def read_line(process: subprocess.Popen[str]) -> str:
    """Return the next line that `process` prints."""
    assert process.stdout is not None
    return process.stdout.readline()


def fork_child(task: Callable[[], object]) -> int:
    """Run `task` in a forked child, and return its process ID. It exits with 1 if `task` raises."""
    pid = os.fork()
    if pid == 0:
        exit_code = 1
        try:
            task()
            exit_code = 0
        finally:
            os._exit(exit_code)
    return pid


def wait_for_child(pid: int) -> int:
    """Wait for a forked child, and return its exit code, or the negated signal that killed it."""
    try:
        _, status = os.waitpid(pid, 0)
    except pytest.fail.Exception:  # the test has timed out, and the child must not outlive it
        kill_child(pid)
        raise
    return os.waitstatus_to_exitcode(status)


def kill_child(pid: int) -> None:
    """Kill a forked child with SIGKILL, and wait for it."""
    os.kill(pid, signal.SIGKILL)
    wait_for_child(pid)


def run_in_child(task: Callable[[], object]) -> int:
    """Run `task` in a forked child, and return its exit code. SIGALRM kills a deadlocked child."""

    def run_with_timeout() -> None:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)  # pytest-timeout has installed a handler
        signal.setitimer(signal.ITIMER_REAL, WAIT_TIMEOUT_S)
        task()

    return wait_for_child(fork_child(run_with_timeout))
