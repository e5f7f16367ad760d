# SPDX-License-Identifier: Apache-2.0
"""The live page: a dashboard of the last hour's traces, logs and metrics from all workers."""

from __future__ import annotations

from heliograph.web._page.settings import Page

__all__ = ["Page"]
