# SPDX-License-Identifier: Apache-2.0
"""Project selection: the project enclosing the working directory, or all under `--below`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click

lazy from heliograph.catalog._discovery import project_settings
lazy from heliograph.catalog._discovery.project_settings import Project


def below_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the option `--below`."""
    option = click.option(
        "--below",
        metavar="DIR",
        type=click.Path(exists=True, file_okay=False, path_type=Path),
        help="Use all projects in this directory and its subdirectories.",
    )
    return option(command)


def chosen_projects(ctx: click.Context, below: Path | None) -> Sequence[Project]:
    """Return the projects under `below`, or else the one enclosing the working directory."""
    if below is None:
        enclosing = project_settings.find()
        return [enclosing] if enclosing is not None else []
    projects = project_settings.find_below(below)
    if not projects:
        msg = f"no pyproject.toml with [tool.heliograph] found in {below} or its subdirectories"
        raise click.UsageError(msg, ctx)
    return projects
