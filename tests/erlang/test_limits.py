# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from typing import Any

import pytest

from heliograph.erlang._limits import DEFAULT_LIMITS, Limits


@pytest.mark.parametrize("name", ["depth", "elements", "inflated", "integer"])
def test_zero_limit_is_rejected(name: str) -> None:
    options: dict[str, Any] = {name: 0}
    with pytest.raises(ValueError, match=f"{name} must be at least 1"):
        Limits(**options)


def test_depth_above_256_is_rejected() -> None:
    assert Limits(depth=256) != DEFAULT_LIMITS
    with pytest.raises(ValueError, match="at most 256, got 257"):
        Limits(depth=257)
