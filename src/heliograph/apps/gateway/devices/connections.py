# SPDX-License-Identifier: Apache-2.0
"""Applies a device's connection settings, identically for the gateway and for the doctor."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss import AsyncDevice, RetryPolicy, is_transient

if TYPE_CHECKING:
    from collections.abc import Collection

    from heliograph.apps.gateway.config.gateway_config import DeviceConfig
    from heliograph.modboss import Link

_RETRY_DELAY_S: Final = 0.05


def configure_link(link: Link, devices: Collection[DeviceConfig]) -> None:
    """Set a link's timing. The most demanding of the devices on it determines each setting."""
    closing = [each.close_after for each in devices if each.close_after is not None]
    link.connect_delay = max(each.connect_delay for each in devices)
    link.close_after = min(closing, default=None)


def retry_policy(config: DeviceConfig) -> RetryPolicy | None:
    """Return the policy for a device's requests, or None if they are not retried."""
    if config.attempts == 1:
        return None
    return RetryPolicy(config.attempts, initial_delay=_RETRY_DELAY_S, retry_on=is_transient)


def create_device(config: DeviceConfig, link: Link) -> AsyncDevice[Any]:
    """Create the client for a configured device. It connects on its first request."""
    return AsyncDevice(
        config.schema,
        link,
        config.unit,
        name=config.name,
        retry=retry_policy(config),
        message_spacing=config.spacing,
        ignore=config.ignore,
        **config.options,
    )
