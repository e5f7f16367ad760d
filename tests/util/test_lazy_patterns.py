# SPDX-License-Identifier: Apache-2.0
"""Regular expressions that are compiled on first use."""

from __future__ import annotations

import re

import pytest

from heliograph._util.lazy_patterns import lazy_pattern


def test_lazy_pattern_is_compiled_on_first_use() -> None:
    invalid = lazy_pattern("(")

    assert lazy_pattern("a+", re.IGNORECASE).sub("-", "bAab") == "b-b"
    with pytest.raises(re.error):
        invalid.match("")
