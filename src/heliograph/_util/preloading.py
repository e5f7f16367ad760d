# SPDX-License-Identifier: Apache-2.0
"""Resolve lazy imports during setup, for code that must not import anything when it runs."""


def preload(*_names: object) -> None:
    """Load these lazily imported names now. Evaluating the arguments is what imports them.

    By the time of an event or an exit, the installation may be unreadable, or a signal handler may
    have interrupted another import of the same module.
    """
