# SPDX-License-Identifier: Apache-2.0
"""Install the development environment into the running interpreter, from wheels only.

Compiled packages often get wheels for a new Python months after its release, and building them
needs compilers that a contributor may not have. Such a package is therefore omitted, and listed in
the environment's `omitted-packages.txt`, so that `tests/conftest.py` skips the tests that need it.
If HELIOGRAPH_REQUIRE_ALL is set, as in CI, it is an error instead.
"""

from __future__ import annotations

import os
import platform
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

OMITTED_PACKAGES = Path(sys.prefix, "omitted-packages.txt")

# Most installed modules are never imported, so they are compiled on first use instead.
_PIP_INSTALL = (
    *(sys.executable, "-m", "pip", "--disable-pip-version-check", "-qq", "install"),
    *("--constraint", "constraints.txt", "--no-compile", "--no-build-isolation"),
    *("--only-binary", ":all:"),
)


def list_requirements(pyproject: Mapping[str, Any]) -> list[str]:
    """Return the requirements of all extras and of the `dev` group, each once."""
    extras = pyproject["project"]["optional-dependencies"].values()
    requirements = [line for extra in extras for line in extra]
    requirements += _expand_group(pyproject["dependency-groups"], "dev")
    return [line for line in dict.fromkeys(requirements) if not line.startswith("heliograph[")]


def _expand_group(groups: Mapping[str, Any], name: str) -> Iterator[str]:
    for entry in groups[name]:
        if isinstance(entry, str):
            yield entry
        else:
            yield from _expand_group(groups, entry["include-group"])


def install_available(
    requirements: Sequence[str], try_install: Callable[[Sequence[str]], bool]
) -> list[str]:
    """Install as many requirements as possible, and return the others.

    pip installs either all of its arguments or none, so a list that fails is bisected.
    """
    if try_install(requirements):
        return []
    if len(requirements) == 1:
        return list(requirements)
    middle = len(requirements) // 2
    omitted = install_available(requirements[:middle], try_install)
    return omitted + install_available(requirements[middle:], try_install)


def _run_pip(arguments: Sequence[str], *, quiet: bool) -> bool:
    command = [*_PIP_INSTALL, *arguments]
    return subprocess.run(command, capture_output=quiet, check=False).returncode == 0


def main() -> int:
    """Install the environment, and return the exit code."""
    requires_all = os.environ.get("HELIOGRAPH_REQUIRE_ALL", "0") not in {"", "0"}
    OMITTED_PACKAGES.unlink(missing_ok=True)
    if _run_pip(["--editable", ".[all]", "--group", "dev"], quiet=not requires_all):
        return 0
    # No test can run without these, and an unreachable package index must not look like a
    # missing wheel.
    if requires_all or not _run_pip(["--editable", ".[gateway]", "pytest"], quiet=False):
        return 1

    print("Some packages are unavailable; installing the others", file=sys.stderr)
    pyproject = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))
    omitted = install_available(
        list_requirements(pyproject), lambda batch: _run_pip(batch, quiet=True)
    )
    if omitted:
        OMITTED_PACKAGES.write_text("".join(f"{line}\n" for line in omitted), encoding="utf-8")
        print(
            f"warning: cannot install {', '.join(omitted)} from wheels for Python "
            f"{platform.python_version()}, so the tests that need them are skipped. "
            "To try again, run `make clean`.",
            file=sys.stderr,
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
