# SPDX-License-Identifier: Apache-2.0
"""Build and install the wheel, because a checkout starts up differently from an installation."""

from __future__ import annotations

import os
import subprocess
import sys
import zlib
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from benchmarks.harness import REPOSITORY

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["built_wheel", "install_in_directory", "install_in_environment"]

_PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "-qq")


@contextmanager
def built_wheel() -> Iterator[Path]:
    """Build the checkout's wheel in a temporary directory, and yield its path."""
    with TemporaryDirectory() as directory:
        build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", directory]
        subprocess.run(build, cwd=REPOSITORY, check=True)
        [wheel] = Path(directory).glob("*.whl")
        yield wheel


def install_in_environment(wheel: Path, python: str, extras: str = "otel", *packages: str) -> str:
    """Install only the wheel, its extras and `packages`, and return the new environment's `python`.

    The environment is kept in `build`, so that later runs don't need the package index.
    """
    key = zlib.crc32(os.fsencode(" ".join([str(Path(python).resolve()), extras, *packages])))
    environment = REPOSITORY / "build" / "wheel-environments" / f"{key:08x}"
    subprocess.run([python, "-m", "venv", "--without-pip", environment], check=True)
    new_python = str(environment / "bin" / "python")
    install = [*_PIP, "--python", new_python, "install", "-c", REPOSITORY / "constraints.txt"]
    subprocess.run([*install, "--force-reinstall", "--no-deps", wheel], check=True)
    subprocess.run([*install, f"{wheel}[{extras}]", *packages], check=True)
    return new_python


def install_in_directory(wheel: Path) -> str:
    """Install the wheel next to itself, and return the directory.

    With that directory in `PYTHONPATH`, this interpreter imports the wheel instead of the checkout,
    and still finds the development environment's other packages.
    """
    directory = str(wheel.with_name("installed"))
    subprocess.run([*_PIP, "install", "--no-deps", "--target", directory, wheel], check=True)
    return directory
