# SPDX-License-Identifier: Apache-2.0
"""`.ci/run` ends with the stages that it skipped, however it ends."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import REPOSITORY

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(sys.platform != "linux", reason="the script runs on Debian"),
]

LATER_STAGES = ["forky", "forky-processes", "wheel-cache", "without-gil", "windows-tests"]


def run_ci(root: Path, scripts: dict[str, str], schema: str) -> tuple[int, list[str]]:
    """Return the exit code and the skipped stages of a copy of `.ci/run`.

    Its installers and stages do nothing, unless `scripts` has a shell command for them.
    """
    directory = root / ".ci"
    directory.mkdir()
    run = Path(shutil.copy(REPOSITORY / ".ci" / "run", directory))
    commands = ["apt-get", "dpkg-query", "make", "victoria-metrics", "vmalert"]
    commands += ["test-on", "wheel-cache", "windows-tests", "without-gil"]
    for name, script in (dict.fromkeys(commands, "") | {"sudo": 'exec "$@"'} | scripts).items():
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    env = {
        "PATH": f"{directory}:/usr/bin:/bin",
        "TMPDIR": str(root),
        "HELIOGRAPH_WEAVER_SCHEMA": schema,
    }

    result = subprocess.run([run], env=env, capture_output=True, text=True, check=False)

    _, summary = result.stdout.split("Skipped stages:\n")
    return result.returncode, re.findall(r"(?m)^ *([\w-]+)", summary)


@pytest.mark.parametrize(
    ("scripts", "exit_code", "skipped"),
    [
        ({}, 0, ["none"]),
        ({"windows-tests": "exit 69"}, 0, ["windows-tests"]),
        ({"windows-tests": "exit 1"}, 1, ["none"]),
        ({"test-on": "exit 1", "without-gil": "exit 69"}, 1, ["without-gil"]),
        ({"make": "echo FAILED test; exit 2"}, 1, LATER_STAGES),
        ({"apt-get": "exit 100"}, 100, ["test-all", "weaver-schema", *LATER_STAGES]),
    ],
    ids=str,
)
def test_run_ends_with_the_skipped_stages(
    tmp_path: Path, scripts: dict[str, str], exit_code: int, skipped: list[str]
) -> None:
    assert run_ci(tmp_path, scripts, schema="schema.json") == (exit_code, skipped)


def test_missing_weaver_schema_is_listed_as_skipped(tmp_path: Path) -> None:
    assert run_ci(tmp_path, {}, schema="") == (0, ["weaver-schema"])
