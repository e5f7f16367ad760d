# SPDX-License-Identifier: Apache-2.0
"""A click parameter type for output files."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click


class NewFile(click.Path):
    """The path of a file that a command writes when it finishes.

    The parent directory is created and checked up front, so that a long run, such as a test suite,
    does not lose its report at the end. Without `overwrite`, an existing file may be read-only.
    """

    def __init__(
        self,
        path_type: type[Any] | None = None,
        *,
        or_directory: bool = False,
        overwrite: bool = True,
    ) -> None:
        super().__init__(dir_okay=or_directory, writable=overwrite, path_type=path_type)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path, as `path_type`."""
        path = super().convert(value, param, ctx)
        directory = Path(os.fsdecode(path)).parent
        try:
            directory.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            self.fail(f"cannot create the directory {directory}: {error.strerror}", param, ctx)
        if not os.access(directory, os.W_OK) and not os.path.exists(path):  # noqa: PTH110 - may be a string
            self.fail(f"cannot write to the directory {directory}", param, ctx)
        return path
