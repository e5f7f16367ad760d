# SPDX-License-Identifier: Apache-2.0
"""What the package has beside its sources: copies of the catalogs that need no checking."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CheckedCatalogs(BuildHookInterface[Any]):
    """Writes the copies, which a wheel and an editable install have."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002 - hatchling's
        """Write them before the wheel is put together."""
        sys.path.insert(0, str(Path(self.root, "src")))
        from heliograph.catalog.document_cache import write_cache

        write_cache(Path(self.root, "catalogs"))
