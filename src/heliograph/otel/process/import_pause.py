# SPDX-License-Identifier: Apache-2.0
"""Pause garbage collection while `heliograph.otel` is imported, as part of the `gc` hook."""

from __future__ import annotations

import gc
from contextlib import contextmanager
from typing import TYPE_CHECKING

from heliograph.otel.process.hooks import is_enabled

if TYPE_CHECKING:
    from collections.abc import Generator


@contextmanager
def paused_gc() -> Generator[None]:
    """Skip collections in a block that only allocates long-lived objects."""
    pause = gc.isenabled() and is_enabled("gc")
    if pause:
        gc.disable()
    try:
        yield
    finally:
        if pause:
            gc.enable()
