# SPDX-License-Identifier: Apache-2.0
"""Read and write the file of budgets."""

from __future__ import annotations

import json
import math
import platform
import sys
import tomllib
from dataclasses import dataclass, field
from importlib.metadata import version
from pathlib import Path
from typing import Self

HEADROOM = 0.03

_HEADER = f"""\
# `make counts` fails if a result is above its budget. `make counts ARGS=--record` sets each budget
# to the current result plus {HEADROOM:.0%}. Only commit a higher budget with its reason.
#
# [requests] has plain counts. The others are ratios to a baseline in the same run:
#   [startup]   instructions, relative to the same program with the OpenTelemetry SDK,
#               prometheus_client or pymodbus, or to pytest without heliograph's plugins
#   [memory]    anonymous resident memory, relative to the SDK's script that exports one span
#   the rest    instructions per call, relative to those of an SDK span with an ID
"""


def current_environment() -> str:
    """Describe what the ratios depend on: the interpreter's build, and the baseline's version."""
    prefix = Path(sys.base_prefix).resolve()  # a version manager may link to it
    python = f"{platform.python_implementation()} {platform.python_version()} in {prefix}"
    build = f"{platform.python_compiler()}, {platform.machine()}"
    return f"{python} ({build}), opentelemetry-sdk=={version('opentelemetry-sdk')}"


@dataclass
class Budgets:
    """The maximum results by group and name, and the environment for which they are valid."""

    environment: str
    groups: dict[str, dict[str, float]] = field(default_factory=dict)

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a file, and raise `ValueError` if it is invalid."""
        groups = tomllib.loads(path.read_text("utf-8"))
        if "environment" not in groups:
            raise ValueError("missing key 'environment'")
        environment = groups.pop("environment")
        for group, limits in groups.items():
            if not isinstance(limits, dict) or not all(map(_is_valid_limit, limits.values())):
                raise ValueError(f"invalid group {group!r}: expected a table of positive numbers")
        return cls(environment, groups)

    def save(self, path: Path) -> None:
        """Write a file, in a stable order."""
        lines = [_HEADER, f"environment = {json.dumps(self.environment)}"]
        for group, limits in sorted(self.groups.items()):
            lines += ["", f"[{group}]"]
            lines += [f"{json.dumps(name)} = {limit:.4g}" for name, limit in sorted(limits.items())]
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("\n".join(lines) + "\n", "utf-8")


def _is_valid_limit(limit: object) -> bool:
    return isinstance(limit, int | float) and 0 < limit < math.inf
