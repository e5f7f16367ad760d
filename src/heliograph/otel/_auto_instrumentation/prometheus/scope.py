# SPDX-License-Identifier: Apache-2.0
"""The scope of prometheus_client's metrics, which a scrape needs even without that library."""

from __future__ import annotations

from typing import Final

from heliograph.metrics._definitions import Scope

PROMETHEUS_CLIENT: Final = Scope("prometheus_client")
