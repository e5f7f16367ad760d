# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of the `heliograph` command."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support.cli import run_cli, run_cli_json, workdir

__all__ = ["run_cli", "run_cli_json", "workdir"]

NODE_PACKAGES = (
    "@opentelemetry/api@1.10.0",
    "@opentelemetry/api-logs@0.223.3",
    "@opentelemetry/sdk-node@0.303.0",
)
NPM_INSTALL_TIMEOUT_S = 280
"""This is just below the timeout of a test."""


@pytest.fixture(scope="session")
def node_modules() -> Path:
    """The directory of the official SDK for Node.js, which is installed once per machine."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "heliograph-tests"
    prefix = cache / "-".join(package.rpartition("@")[2] for package in NODE_PACKAGES)
    if not prefix.exists():
        cache.mkdir(parents=True, exist_ok=True)
        staging = tempfile.mkdtemp(dir=cache)
        options = ("--no-audit", "--no-fund", "--ignore-scripts", "--prefix", staging)
        command = ["npm", "install", *options, *NODE_PACKAGES]
        subprocess.run(command, check=True, timeout=NPM_INSTALL_TIMEOUT_S)
        try:
            Path(staging).rename(prefix)
        except OSError:  # another worker was faster
            shutil.rmtree(staging)
    return prefix / "node_modules"
