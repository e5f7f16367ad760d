# SPDX-License-Identifier: Apache-2.0
"""The live page of `heliograph collect --web`, which shows telemetry received over OTLP."""

from __future__ import annotations

from heliograph.apps.collect._page.received_page import ReceivedPage

__all__ = ["ReceivedPage"]
