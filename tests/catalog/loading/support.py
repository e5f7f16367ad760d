# SPDX-License-Identifier: Apache-2.0
"""Utilities for the tests of the catalog loader."""

from __future__ import annotations

import pytest

from heliograph.catalog import CatalogError, load_text


def load_error(text: str) -> str:
    """Load an invalid catalog as `shop.yaml`, and return the error message."""
    with pytest.raises(CatalogError) as caught:
        load_text(text, "shop.yaml")
    return str(caught.value)
