# SPDX-License-Identifier: Apache-2.0
"""Runs the tests of OpenTelemetry's instrumentations with heliograph's providers.

    make suites ARGS="flask wsgi"       those two; without ARGS, all that are listed here

The tests come with the source packages, at the installed versions. What fails is run again, alone:
a busy machine must not decide. What fails always is run with the SDK's providers. If it fails there
as well, heliograph is not the reason.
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

PROJECT: Final = Path(__file__).parents[3]
FOLDER: Final = PROJECT / "build" / "suites"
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
"""Instrumentations whose tests need no server and no minute."""
LEFT_OUT: Final = (
    # Replaces a method of the SDK's own class, and counts its calls.
    "tests/test_client_interceptor.py::TestClientProto::test_client_interceptor_falsy_response",
    # Take a request to last no longer than it took to send it, to 10 ms.
    "tests/test_asgi_middleware.py::TestAsgiApplication::test_basic_metric_success",
)
AT_ONCE: Final = 2
AGAIN: Final = 4
"""How often a test may fail by itself: some of these wait for a hundredth of a second only."""
SECONDS: Final = 150
FAILED: Final = re.compile(r"^(?:FAILED|ERROR) (\S+)", re.MULTILINE)


class Unfinished(Exception):
    """A suite says nothing of heliograph: it was not run to its end."""


def fetch(names: list[str]) -> dict[str, Path]:
    """Unpack the source packages, as far as they are not there yet; return their folders."""
    packages = {name: f"opentelemetry-instrumentation-{name}" for name in names}
    found = {
        name: FOLDER / f"{package.replace('-', '_')}-{version(package)}"
        for name, package in packages.items()
    }
    missing = [name for name in names if not found[name].exists()]
    if missing:
        wanted = [f"{packages[name]}=={version(packages[name])}" for name in missing]
        options = ["--no-deps", "--no-binary", ":all:", "--no-build-isolation", "--dest", FOLDER]
        command = [sys.executable, "-m", "pip", "-qq", "download", *options, *wanted]
        subprocess.run(command, check=True)
    for name in missing:
        with tarfile.open(f"{found[name]}.tar.gz") as package:
            # Python has the filter from 3.11.4 on, and Debian 12 has 3.11.2.
            package.extraction_filter = getattr(tarfile, "data_filter", None)
            package.extractall(FOLDER)
    return found


def test(folder: Path, *arguments: str) -> str:
    """Run tests of a suite; return what pytest says."""
    # The messages of the tests for gRPC were generated long ago.
    old = "_grpc-" in folder.name
    variables = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"} if old else {}
    nothing = FOLDER / "pytest.ini"
    nothing.write_text("[pytest]\n", "utf-8")
    plugins = ("stand_ins", "no:cacheprovider", "no:randomly", "no:heliograph")
    command = [sys.executable, "-m", "pytest", f"-c{nothing}", f"--rootdir={folder}", "-q"]
    command += [f"-p{each}" for each in (*plugins, "no:heliograph-modbus", "no:timeout")]
    command += ["--tb=short", "-rfE", "-Wignore", *arguments]
    try:
        ended = subprocess.run(
            command,
            cwd=folder,
            env={"PATH": "/usr/bin:/bin", "PYTHONPATH": str(Path(__file__).parent), **variables},
            capture_output=True,
            text=True,
            timeout=SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired as late:
        raise Unfinished(f"{(late.stdout or b'').decode()}\nIt took over {SECONDS} s") from None
    if ended.returncode not in {0, 1}:
        raise Unfinished(ended.stdout + ended.stderr)
    return ended.stdout


def judge(name: str, folder: Path) -> tuple[str, bool]:
    """Run a suite; return a line on it, with what failed, and whether heliograph is well."""
    try:
        said = test(folder, "tests", *(f"--deselect={each}" for each in LEFT_OUT))
        total = said.strip().rpartition("\n")[2].strip("= ")
        failed = FAILED.findall(said)
        remark = "; not when run again" if failed else ""
        for _ in range(AGAIN):
            failed = failed and FAILED.findall(said := test(folder, *failed))
        with_sdk = set(FAILED.findall(test(folder, "--sdk", *failed))) if failed else set()
    except Unfinished as problem:
        return f"{problem}\nFAILED {name}, which was not run to its end", False
    ours = [each for each in failed if each not in with_sdk]
    if not ours:
        return f"{name}: {total}{'; with the SDK as well' if failed else remark}", True
    names = "\n".join(f"FAILED {name} {each}" for each in ours)
    return f"{said}\n{name}: {total}\n{names}", False


def main(names: list[str]) -> int:
    FOLDER.mkdir(parents=True, exist_ok=True)
    folders = fetch(names or list(SUITES))
    wrong = []
    with ThreadPoolExecutor(AT_ONCE) as runners:
        judged = runners.map(judge, folders.keys(), folders.values())
        for name, (said, well) in zip(folders, judged, strict=True):
            print(said, flush=True)
            if not well:
                wrong.append(name)
    if wrong:
        print(f"Tests of {', '.join(wrong)} pass with the SDK's providers, and fail with ours")
    return bool(wrong)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
