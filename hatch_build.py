# SPDX-License-Identifier: Apache-2.0
"""A build hook that caches the validated built-in catalogs, so that they load quickly."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CheckedCatalogs(BuildHookInterface[Any]):
    """Writes the catalog cache for wheels and editable installs."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002 - an override
        """Write the cache before the wheel is built."""
        # pip only checks the version after the build, whose imports would raise a SyntaxError.
        python = f"{sys.version_info.major}.{sys.version_info.minor}"
        if python not in self.metadata.core.python_constraint:
            sys.exit(
                f"heliograph needs Python {self.metadata.core.requires_python}, but this is "
                f"{python}; create a virtual environment with a newer Python"
            )
        sys.path.insert(0, str(Path(self.root, "src")))
        from heliograph.catalog import load_document
        from heliograph.catalog._document_cache import write_cache

        write_cache(Path(self.root, "catalogs"), load_document)
