# SPDX-License-Identifier: Apache-2.0
"""Telemetry storage for the live page: recording, retention and queries over the last hour."""

from __future__ import annotations

from heliograph.catalog._redaction.display_redactor import DisplayRedactor
from heliograph.web._history.batches import Series
from heliograph.web._history.history import History
from heliograph.web._history.worker import Worker

__all__ = ["DisplayRedactor", "History", "Series", "Worker"]
