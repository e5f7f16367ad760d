# SPDX-License-Identifier: Apache-2.0
"""Runs the tests of OpenTelemetry's instrumentations with heliograph's providers.

    make suites ARGS="flask wsgi"       only those two; without ARGS, all that are listed here

The tests come from the source distributions of the installed versions. Failed tests are rerun
separately, because some depend on the machine's speed. A test that keeps failing is run with the
SDK's providers, and only counts as a failure if it passes with those.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from pathlib import Path
from typing import Final

REPOSITORY: Final = Path(__file__).parents[3]
BUILD_DIRECTORY: Final = REPOSITORY / "build" / "suites"
SUITES: Final = (
    "asgi",
    "asyncio",
    "dbapi",
    "django",
    "fastapi",
    "flask",
    "grpc",
    "logging",
    "requests",
    "sqlalchemy",
    "system-metrics",
    "threading",
    "wsgi",
)
"""The instrumentations whose tests need no external server and take less than a minute."""
DESELECTED_TESTS: Final = (
    # Replaces a method of the SDK's own class, and counts its calls.
    "tests/test_client_interceptor.py::TestClientProto::test_client_interceptor_falsy_response",
    # Expects a request's recorded duration to be within 10 ms of its own measurement.
    "tests/test_asgi_middleware.py::TestAsgiApplication::test_basic_metric_success",
)
MAX_CONCURRENT_SUITES: Final = 2
MAX_RERUNS: Final = 4
"""How often a failed test is rerun. Some of these tests have timeouts of only 10 ms."""
SUITE_TIMEOUT_S: Final = 150
FAILED_TEST_PATTERN: Final = re.compile(r"^(?:FAILED|ERROR) (\S+)", re.MULTILINE)


class IncompleteRunError(Exception):
    """pytest timed out or crashed, so the suite has no result."""


def download_suites(names: list[str]) -> dict[str, Path]:
    """Download and unpack the missing source distributions, and return all their directories."""
    packages = {name: f"opentelemetry-instrumentation-{name}" for name in names}
    directories = {
        name: BUILD_DIRECTORY / f"{package.replace('-', '_')}-{version(package)}"
        for name, package in packages.items()
    }
    missing = [name for name in names if not directories[name].exists()]
    if missing:
        requirements = [f"{packages[name]}=={version(packages[name])}" for name in missing]
        options = ["--no-deps", "--no-binary", ":all:", "--no-build-isolation"]
        options += ["--dest", str(BUILD_DIRECTORY)]
        command = [sys.executable, "-m", "pip", "-qq", "download", *options, *requirements]
        subprocess.run(command, check=True)
    for name in missing:
        with tarfile.open(f"{directories[name]}.tar.gz") as package:
            package.extractall(BUILD_DIRECTORY)
    return directories


def run_pytest(directory: Path, *arguments: str) -> str:
    """Run pytest in a suite's directory, and return its output."""
    # The gRPC tests' generated code is too old for the native protobuf implementation.
    is_grpc = "_grpc-" in directory.name
    variables = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"} if is_grpc else {}
    # The plugin compares the encoders. Only heliograph's masks the suites' `my-secret-header`.
    variables["HELIOGRAPH_REDACT_SECRETS"] = "false"
    empty_config = BUILD_DIRECTORY / "pytest.ini"
    empty_config.write_text("[pytest]\n", "utf-8")
    plugins = ("provider_plugin", "no:cacheprovider", "no:randomly", "no:heliograph")
    command = [sys.executable, "-m", "pytest", f"-c{empty_config}", f"--rootdir={directory}", "-q"]
    command += [f"-p{plugin}" for plugin in (*plugins, "no:heliograph-modbus", "no:timeout")]
    command += ["--tb=short", "-rfE", "-Wignore", *arguments]
    try:
        completed = subprocess.run(
            command,
            cwd=directory,
            env={"PATH": "/usr/bin:/bin", "PYTHONPATH": str(Path(__file__).parent), **variables},
            capture_output=True,
            text=True,
            timeout=SUITE_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise IncompleteRunError(
            f"{(error.stdout or b'').decode()}\nTimed out after {SUITE_TIMEOUT_S} s"
        ) from None
    if completed.returncode not in {0, 1}:
        raise IncompleteRunError(completed.stdout + completed.stderr)
    return completed.stdout


def run_suite(name: str, directory: Path) -> tuple[str, bool]:
    """Run a suite, and return its report and whether heliograph has passed."""
    try:
        output = run_pytest(
            directory, "tests", *(f"--deselect={test_id}" for test_id in DESELECTED_TESTS)
        )
        total = output.strip().rpartition("\n")[2].strip("= ")
        failed = FAILED_TEST_PATTERN.findall(output)
        remark = "; not when run again" if failed else ""
        for _ in range(MAX_RERUNS):
            if failed:
                output = run_pytest(directory, *failed)
                failed = FAILED_TEST_PATTERN.findall(output)
        sdk_output = run_pytest(directory, "--sdk", *failed) if failed else ""
    except IncompleteRunError as error:
        return f"{error}\nFAILED {name}, which did not finish", False
    sdk_failures = FAILED_TEST_PATTERN.findall(sdk_output)
    our_failures = [test_id for test_id in failed if test_id not in sdk_failures]
    if not our_failures:
        return f"{name}: {total}{'; with the SDK as well' if failed else remark}", True
    names = "\n".join(f"FAILED {name} {test_id}" for test_id in our_failures)
    return f"{output}\n{name}: {total}\n{names}", False


def main(names: list[str]) -> int:
    """Run the named suites, or all of them, and return the exit code."""
    BUILD_DIRECTORY.mkdir(parents=True, exist_ok=True)
    directories = download_suites(names or list(SUITES))
    failed_suites = []
    with ThreadPoolExecutor(MAX_CONCURRENT_SUITES) as executor:
        results = executor.map(run_suite, directories.keys(), directories.values())
        for name, (report, has_passed) in zip(directories, results, strict=True):
            print(report, flush=True)
            if not has_passed:
                failed_suites.append(name)
    if failed_suites:
        print(
            f"Tests of {', '.join(failed_suites)} pass with the SDK's providers, and fail with ours"
        )
    return bool(failed_suites)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
