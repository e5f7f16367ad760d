# SPDX-License-Identifier: Apache-2.0
"""Skip the tests that need a package which has no wheel for this Python version.

`scripts/install_dev.py` omits such packages. Which tests need them only shows when they fail to
import one, in the test's process or in a child whose output the failure includes.
"""

from __future__ import annotations

import platform
import re
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

OMITTED_PACKAGES = Path(sys.prefix, "omitted-packages.txt")

_MISSING_MODULE = re.compile(r"No module named '?([\w.]*\w)")
_OWN_PACKAGES = {"benchmarks", "examples", "heliograph", "scripts", "tests"}


def require_module(name: str) -> None:
    """Skip the test if a module isn't installed. Unlike `importorskip`, this doesn't import it."""
    if not _is_installed(name):
        pytest.skip(f"{name} is not installed for Python {platform.python_version()}")


def skip_if_package_was_omitted(report: pytest.TestReport | pytest.CollectReport) -> None:
    """Turn a failure into a skip if it names a missing module and packages were omitted."""
    if not report.failed or not OMITTED_PACKAGES.exists():
        return
    for module in _MISSING_MODULE.findall(f"{report.longreprtext}\n{report.capstderr}"):
        if module.partition(".")[0] not in _OWN_PACKAGES and not _is_installed(module):
            omitted = ", ".join(OMITTED_PACKAGES.read_text(encoding="utf-8").splitlines())
            version = platform.python_version()
            reason = f"needs {module}; no wheels for Python {version}: {omitted}"
            report.outcome = "skipped"
            report.longrepr = (report.fspath, None, reason)
            return


def _is_installed(module: str) -> bool:
    try:
        return find_spec(module) is not None
    except ImportError:  # its parent package is missing
        return False
