# SPDX-License-Identifier: Apache-2.0
"""The retry policy that polls and writes share."""

from __future__ import annotations

from typing import Final

from heliograph.modboss import RetryPolicy, is_transient
lazy from heliograph.apps.gateway._config.gateway_config import DeviceConfig

_RETRY_DELAY_S: Final = 0.05


def retry_policy(config: DeviceConfig) -> RetryPolicy | None:
    """Return the policy for a device's requests, or None if they are not retried."""
    if config.attempts == 1:
        return None
    return RetryPolicy(config.attempts, initial_delay=_RETRY_DELAY_S, retry_on=is_transient)
