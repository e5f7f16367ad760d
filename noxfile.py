# SPDX-License-Identifier: Apache-2.0
"""The test matrix for all supported Python versions, which `make matrix` runs.

It needs each interpreter on PATH, but no root privileges. Arguments after `--` replace the default
arguments of pytest: `nox -s full-3.15 -- tests/otel`.
"""

import sys

import nox

PYTHON_VERSIONS = ("3.15",)
PIP_OPTIONS = ("--constraint", "constraints.txt", "--no-compile")
PYTEST = ("python", "-m", "pytest", "-m", "not slow and not thorough")

# These modules must work with only the standard library.
CORE_MODULES = ("events", "plain", "poller", "process", "stream", "testing", "typing")
CORE_TESTS = (
    "tests/core",
    # These two also use the bridge or the Modbus client.
    "--ignore=tests/core/test_binding.py",
    "--ignore=tests/core/test_fork_sockets.py",
)
# These tests rely on /proc, `fork` and Linux's clocks.
LINUX_CORE_TESTS = ("tests/poller", "tests/stream")

nox.options.envdir = "build/nox"
nox.options.reuse_venv = "yes"
nox.options.error_on_missing_interpreters = True


# A reused environment would already contain the test dependencies.
@nox.session(python=PYTHON_VERSIONS, reuse_venv=False)
def core(session: nox.Session) -> None:
    """Test the wheel without any extra."""
    session.install(*PIP_OPTIONS, "pip", ".")
    modules = ", ".join(CORE_MODULES)
    session.run("python", "-W", "error", "-c", f"from heliograph import {modules}")
    session.run("python", "-W", "error", "examples/first_event.py")

    session.install(*PIP_OPTIONS, "--group", "test-core")
    tests = CORE_TESTS + LINUX_CORE_TESTS if sys.platform == "linux" else CORE_TESTS
    session.run(*PYTEST, *(session.posargs or tests))


@nox.session(python=PYTHON_VERSIONS)
def full(session: nox.Session) -> None:
    """Run the quick and medium tests with all extras."""
    session.install(*PIP_OPTIONS, "pip")  # older versions lack --group
    session.install(*PIP_OPTIONS, "--editable", ".[all]", "--group", "dev")
    session.run(*PYTEST, "-n", "3", "--dist", "worksteal", *session.posargs)
