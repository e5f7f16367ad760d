# SPDX-License-Identifier: Apache-2.0
"""Load the catalog that `outputs.standalone` embeds as data in a standalone module."""

from __future__ import annotations

from heliograph.catalog.loading.loader import load_module_data

__all__ = ["load_module_data"]
