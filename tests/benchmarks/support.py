# SPDX-License-Identifier: Apache-2.0
"""Runs the benchmarks as a developer would."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support.processes import REPOSITORY, run_process


def run_module(module: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run `python -m module` in the root of the checkout, and return its exit code and output."""
    # The baselines are other projects' code, so their warnings must not be errors.
    return run_process(sys.executable, "-m", module, *arguments, cwd=REPOSITORY, PYTHONWARNINGS="")
