# SPDX-License-Identifier: Apache-2.0
"""Finds the span processor hook that the specification calls OnEnding.

The SDK's name for it, `_on_ending`, is private and likely to change. Scrubbers use this hook, so
heliograph has to call it under whichever name the installed SDK does.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import cache
from inspect import getmembers, isfunction
from typing import Any, Final

from opentelemetry.sdk.trace import SpanProcessor

_log: Final = logging.getLogger("heliograph.otel")
_OTHER_METHODS: Final = frozenset({"on_start", "on_end", "shutdown", "force_flush"})


@cache
def ending_hook_names() -> tuple[str, ...]:
    """Return the hook's names. There are two while the SDK has both an old and a new one."""
    unknown = [
        name
        for name, _ in getmembers(SpanProcessor, isfunction)
        if name not in _OTHER_METHODS and not name.startswith("__")
    ]
    if "_on_ending" in unknown:
        return tuple(name for name in unknown if name.endswith("on_ending"))
    _log.warning(
        "This version of opentelemetry-sdk has no SpanProcessor._on_ending, so heliograph also "
        "calls the processor methods %s when a span is ending. Upgrade heliograph, or install a "
        "supported opentelemetry-sdk",
        unknown,
    )
    return ("_on_ending", *unknown)


def ending_hooks(processor: object) -> list[Callable[[Any], object]]:
    """Return the hooks that a processor defines, as opposed to the SDK's defaults."""
    hooks = []
    for name in ending_hook_names():
        hook = getattr(processor, name, None)  # it needn't derive from the SDK's class
        default = getattr(SpanProcessor, name, None)
        if hook is not None and getattr(hook, "__func__", hook) is not default:
            hooks.append(hook)
    return hooks
