# SPDX-License-Identifier: Apache-2.0
"""Load the catalog that a generated module embeds as data."""

from __future__ import annotations

from heliograph.catalog._loading.loader import load_module_data

__all__ = ["load_module_data"]
