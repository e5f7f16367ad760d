# SPDX-License-Identifier: Apache-2.0
"""Safely imports OpenTelemetry modules that raise at import if an environment variable is invalid.

A platform sets these variables for services in all languages, so a value that Python's SDK doesn't
accept must not crash the application.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from importlib import import_module


def import_with_fallback(variable: str, module: str, fallback: Callable[[], str]) -> bool:
    """Import a module that reads an environment variable, and return whether it accepted the value.

    If not, the import is retried with the variable temporarily set to the result of `fallback`.
    """
    try:
        import_module(module)
    except Exception:
        original = os.environ.get(variable)
        if original is None:
            raise
    else:
        return True
    os.environ[variable] = fallback()
    try:
        import_module(module)
    finally:
        os.environ[variable] = original
    return False


# The module raises unless this is a number. `resolve_settings` logs the problem later.
import_with_fallback("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", "opentelemetry.sdk.trace", str)
