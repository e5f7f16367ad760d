# SPDX-License-Identifier: Apache-2.0
"""Resolves `OTEL_PROPAGATORS` into OpenTelemetry's global propagator.

`opentelemetry.propagate` raises at import if that variable lists a propagator that is not
installed, so it is imported here with only the usable ones.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from importlib.metadata import entry_points
from typing import Final

from opentelemetry.propagators.textmap import TextMapPropagator

from heliograph.otel._settings.variable_parsing import Environment
from heliograph.otel._settings.variables_at_import import import_with_fallback
from heliograph.otel.errors import Fault

_PROPAGATORS_ENV_VAR: Final = "OTEL_PROPAGATORS"
_PROPAGATE_MODULE: Final = "opentelemetry.propagate"


def _load() -> Fault | None:
    """Import `opentelemetry.propagate`, and return the error for any unusable propagators."""
    value = os.environ.get(_PROPAGATORS_ENV_VAR, "")
    names = _parse_names(value)
    # If none are usable, OpenTelemetry falls back to the specification's defaults.
    if import_with_fallback(
        _PROPAGATORS_ENV_VAR, _PROPAGATE_MODULE, lambda: ",".join(filter(_is_usable, names))
    ):
        return None
    missing = " and no ".join(name for name in names if not _is_usable(name))
    if not missing:
        return None  # the value only had a stray comma or capital letters
    problem = f"is {value!r}, but no {missing} is installed"
    return Fault(
        _PROPAGATORS_ENV_VAR, problem, "install the package, or correct or remove the name"
    )


def _parse_names(value: str) -> list[str]:
    """Split a list of names, which are case-insensitive unless a package registers capitals."""
    names = [name.strip() for name in value.split(",") if name.strip()]
    return [name if name.islower() or _is_usable(name) else name.lower() for name in names]


def _is_usable(name: str) -> bool:
    candidates = entry_points(group="opentelemetry_propagator", name=name)
    try:
        return name.lower() == "none" or any(
            entry_point.load()() is not None for entry_point in candidates
        )
    except Exception:  # noqa: BLE001 - a package may raise anything
        return False


PROPAGATORS_ERROR: Final = _load()
"""The error in `OTEL_PROPAGATORS`, if there is one."""

from opentelemetry import propagate  # noqa: E402 - safe now; PyInstaller needs a static import
from opentelemetry.propagators.composite import CompositePropagator  # noqa: E402 - as above

get_global_textmap: Final[Callable[[], TextMapPropagator]] = propagate.get_global_textmap
set_global_textmap: Final[Callable[[TextMapPropagator], None]] = propagate.set_global_textmap
"""Re-exported so that other modules don't import `opentelemetry.propagate` before `_load` runs."""


def usable_propagators(env: Environment) -> tuple[str, ...]:
    """Return the installed propagators from a configuration file, and record errors for others."""
    if "OTEL_CONFIG_FILE" in env.variables:
        return ()  # the file can't be used
    named = _parse_names(env.text(_PROPAGATORS_ENV_VAR) or "")
    missing = [name for name in named if not _is_usable(name)]
    if missing:
        problem = f"lists {' and '.join(missing)}, which no installed package provides"
        env.fault(
            _PROPAGATORS_ENV_VAR, problem, "install the package, or correct or remove the name"
        )
    return tuple(name for name in named if name not in missing)


def set_global_propagators(names: Collection[str]) -> None:
    """Set the global propagators by name, overriding `OTEL_PROPAGATORS`."""
    propagators = [
        entry_point.load()()
        for name in names
        for entry_point in entry_points(group="opentelemetry_propagator", name=name)
    ]
    set_global_textmap(CompositePropagator(propagators))
