# SPDX-License-Identifier: Apache-2.0
"""Resets what the process knows about catalogs, so that a test can continue as another process."""

from __future__ import annotations

from heliograph._core import declared_catalogs
from heliograph._core.policy import Policy, record


def forget_catalogs() -> None:
    """Forget all generated modules, loaded files and their policy."""
    declared_catalogs.declared.clear()
    declared_catalogs.loaded.clear()
    record.policy = Policy()
