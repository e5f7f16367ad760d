# SPDX-License-Identifier: Apache-2.0
"""Makes the fixtures that run the command available to all of its tests."""

from tests.support.cli import run_cli, run_cli_json, workdir

__all__ = ["run_cli", "run_cli_json", "workdir"]
