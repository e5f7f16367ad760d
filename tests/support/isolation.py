# SPDX-License-Identifier: Apache-2.0
"""Isolates the test process, and thereby its children, from the developer's environment.

`tests/conftest.py` applies this before any test is collected, and `.ci/test-as-user` verifies it.
"""

import os
import signal
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

# These would change the results, or send test data to a real backend.
REMOVED_PREFIXES = ("HELIOGRAPH_", "OTEL_", "PROMETHEUS_", "ERL_")
REMOVED_VARIABLES = {
    # Terminal output
    "COLORTERM",
    "COLUMNS",
    "FORCE_COLOR",
    "LINES",
    "NO_COLOR",
    "PY_COLORS",
    "PYTHON_COLORS",
    "TTY_COMPATIBLE",
    # Proxies, in either case
    "ALL_PROXY",
    "GRPC_PROXY",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    # The application, service or git hook that the tests were started from
    "DJANGO_SETTINGS_MODULE",
    "GIT_DIR",
    "GIT_INDEX_FILE",
    "GIT_WORK_TREE",
    "KUBERNETES_SERVICE_HOST",
    "NOTIFY_SOCKET",
    "RUNTIME_DIRECTORY",
    "STATE_DIRECTORY",
    "XDG_RUNTIME_DIR",
}
# These configure the tests themselves.
KEPT_PREFIXES = (
    "HELIOGRAPH_CHAOS_",
    "HELIOGRAPH_HOME_ASSISTANT",
    "HELIOGRAPH_REQUESTS",
    "HELIOGRAPH_REQUIRE_ALL",
    "HELIOGRAPH_ROTEL",
    "HELIOGRAPH_TEST_",
    "HELIOGRAPH_WEAVER_SCHEMA",
)

MIN_OPEN_FILES = 1024

# The path of a Unix socket holds about 100 bytes. `tmp_path` starts with the temporary directory
# and the user's name, and macOS's TMPDIR alone takes 57.
MAX_TMPDIR_LENGTH = len("/private/tmp")
MAX_USER_NAME_LENGTH = 8


def isolate_process() -> None:
    """Reset the inherited settings that the tests depend on."""
    remove_variables()
    restore_signals()
    if sys.platform != "win32":
        os.umask(0o022)
        shorten_temporary_paths()
        raise_open_file_limit()
        # Debian installs mosquitto and nginx outside an ordinary user's PATH.
        os.environ["PATH"] = os.pathsep.join([*os.get_exec_path(), "/usr/sbin"])
    # Pages would otherwise store their generated tokens in the developer's home directory.
    user = "" if sys.platform == "win32" else os.geteuid()
    os.environ["XDG_STATE_HOME"] = str(Path(tempfile.gettempdir(), f"heliograph-tests-{user}"))


def remove_variables() -> None:
    # Some of the slow tests install packages.
    if proxy := os.environ.get("HTTPS_PROXY") or os.environ.get("https_proxy"):
        os.environ.setdefault("PIP_PROXY", proxy)

    for name in list(os.environ):
        if name.startswith(KEPT_PREFIXES):
            continue
        if name.startswith(REMOVED_PREFIXES) or name.upper() in REMOVED_VARIABLES:
            del os.environ[name]
    os.environ["TERM"] = "xterm"


def restore_signals() -> None:
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # A shell's background jobs ignore SIGINT, and the tests' subprocesses would inherit that.
        signal.signal(signal.SIGINT, signal.default_int_handler)

    if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        # `nohup` does the same with SIGHUP. Unlike SIG_IGN, a handler is not inherited.
        signal.signal(signal.SIGHUP, lambda _number, _frame: None)


def shorten_temporary_paths() -> None:
    directory = os.path.realpath(tempfile.gettempdir())
    if len(directory) > MAX_TMPDIR_LENGTH:
        directory = os.path.realpath("/tmp")
    os.environ["TMPDIR"] = directory
    tempfile.tempdir = directory

    # pytest gets the name from `getpass.getuser`, which prefers this variable.
    if len(os.environ.get("LOGNAME", "")) > MAX_USER_NAME_LENGTH:
        os.environ["LOGNAME"] = str(os.getuid())


def raise_open_file_limit() -> None:
    """Allow for claimed identities and lock files, which stay open until exit."""
    import resource

    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 < soft_limit < MIN_OPEN_FILES:
        with suppress(ValueError):  # the hard limit is lower
            resource.setrlimit(resource.RLIMIT_NOFILE, (MIN_OPEN_FILES, hard_limit))
