# SPDX-License-Identifier: Apache-2.0
"""Pause the garbage collector while a block allocates only long-lived objects."""

from __future__ import annotations

import gc
from collections.abc import Generator
from contextlib import contextmanager


@contextmanager
def gc_paused(*, enabled: bool, promote: bool = True) -> Generator[None]:
    """Skip garbage collection in the block.

    Args:
        enabled: If false, the collector is left alone.
        promote: Whether to move all objects to the oldest generation afterward, which most
            collections skip.
    """
    if not (enabled and gc.isenabled()):
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        if promote and not gc.get_freeze_count():  # don't unfreeze what the application has frozen
            gc.freeze()
            gc.unfreeze()
        gc.enable()
