# SPDX-License-Identifier: Apache-2.0
"""Telemetry storage for the live page: recording, retention and queries over the last hour."""

from __future__ import annotations

from heliograph.catalog.redaction import Secrets
from heliograph.web.history.batches import Series
from heliograph.web.history.history import History
from heliograph.web.history.worker import Worker

__all__ = ["History", "Secrets", "Series", "Worker"]
