# SPDX-License-Identifier: Apache-2.0
"""Loads catalogs that a test has built as plain data."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from heliograph.catalog import Document, load_text


def load_values(values: Mapping[str, Any], name: str) -> Document:
    """Load and validate a catalog, using `name` in error messages."""
    return load_text(json.dumps(values, ensure_ascii=False), name)  # JSON is valid YAML
