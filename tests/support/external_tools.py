# SPDX-License-Identifier: Apache-2.0
"""Detect external tools that are too old for the tests."""

from __future__ import annotations

import re
import subprocess
from functools import cache
from pathlib import Path

from tests.support.timeouts import WAIT_TIMEOUT_S

_PRINT_OTP_RELEASE = 'io:format("version ~s", [erlang:system_info(otp_release)]), halt().'
# Command -> the arguments that print its version, and the oldest version that is supported.
_MIN_VERSIONS = {
    "amtool": (["--version"], "0.25"),
    "erl": (["-noshell", "-eval", _PRINT_OTP_RELEASE], "25"),
    "mosquitto": (["-h"], "2.0"),
    "prometheus": (["--version"], "2.42"),
    "prometheus-alertmanager": (["--version"], "0.25"),
    "promtool": (["--version"], "2.42"),
}
# Debian's builds of these commands print no version, so look for a flag that the tests pass.
# `.ci/run` checks the same flags.
_REQUIRED_FLAGS = {
    "victoria-metrics": "-opentelemetry.usePrometheusNaming",
    "vmalert": "-rule.evalDelay",
}


@cache
def explain_outdated(path: Path) -> str | None:
    """Return why a tool is too old, or None if it isn't or its version is unknown."""
    if (flag := _REQUIRED_FLAGS.get(path.name)) and flag not in _read_output(path, "-help"):
        return f"it lacks {flag}"
    if path.name in _MIN_VERSIONS:
        arguments, minimum = _MIN_VERSIONS[path.name]
        match = re.search(r"version (\d+(\.\d+)*)", _read_output(path, *arguments))
        if match and _parse_version(match[1]) < _parse_version(minimum):
            return f"it is version {match[1]}, but the tests need {minimum}"
    return None


def _read_output(path: Path, *arguments: str) -> str:
    completed = subprocess.run(
        [path, *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    return completed.stdout + completed.stderr


def _parse_version(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]
