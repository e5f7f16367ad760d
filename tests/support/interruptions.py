# SPDX-License-Identifier: Apache-2.0
"""Interrupts code at a chosen point, as a signal handler or another thread could."""

import itertools
import sys


def interrupt_at(position, action, interruption, kind="line"):
    """Run `interruption` at one line or call of `action`, and return whether it has that many."""
    steps = itertools.count()

    def trace(_frame, event, _):
        if event == kind and next(steps) == position:
            interruption()
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        action()
    finally:
        sys.settrace(previous)
    return next(steps) > position
