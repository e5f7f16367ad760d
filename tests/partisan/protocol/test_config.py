# SPDX-License-Identifier: Apache-2.0
"""Validation of `ProtocolConfig`."""

import pytest

from heliograph.partisan import ProtocolConfig


@pytest.mark.parametrize("value", [0, -1, float("nan")])
@pytest.mark.parametrize(
    "setting", ["gossip_interval", "ping_attempts", "parallelism_limit", "gossip_backlog"]
)
def test_setting_that_is_not_positive_is_rejected(setting, value):
    with pytest.raises(ValueError, match=setting):
        ProtocolConfig(**{setting: value})
