# SPDX-License-Identifier: Apache-2.0
"""Tell a broken instrumentation from one whose library just isn't installed.

Both fail to load. The latter is normal, because distros install dozens of instrumentations.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection
from importlib.metadata import EntryPoint
from importlib.util import find_spec
from typing import Final

from heliograph._util.distributions import (
    distribution_name,
    installed_version,
    normalize_name,
    read_field,
)
from heliograph.otel._auto_instrumentation.missing_instrumentations import globals_of

# OpenTelemetry's instrumentations declare their libraries in these extras.
_LIBRARY_EXTRA: Final = r"""extra\s*==\s*['"]instruments(-any)?['"]"""


def is_library_absent(entry: EntryPoint, modules: Collection[str], failure: Exception) -> bool:
    """Return whether an instrumentation that failed to load has nothing to instrument.

    Args:
        entry: The instrumentation's entry point.
        modules: The top-level modules that it is known to instrument, if any.
        failure: The exception from loading it.
    """
    if distribution_name(entry.dist) == entry.name or any(map(_is_importable, modules)):
        return False
    declared = {
        normalize_name(requirement)
        for requirement in read_field(entry.dist, "Requires-Dist")
        if re.search(_LIBRARY_EXTRA, requirement)
    }
    installed = set(filter(installed_version, declared))
    missing = _missing_library(failure)
    if installed:
        # One package may instrument several libraries, with an entry point for each.
        absent = {normalize_name(entry.name), *declared} - installed
        return missing is not None and normalize_name(missing) in absent
    return bool(modules or declared) or missing is not None


def _is_importable(module: str) -> bool:
    if module in sys.modules:
        return sys.modules[module] is not None
    spec = find_spec(module)
    # Any directory with that name, such as one for a server's configuration, has no origin.
    return spec is not None and spec.origin is not None


def _missing_library(failure: Exception) -> str | None:
    """Return the module that wasn't found, unless it is a part of an installed package."""
    if not isinstance(failure, ModuleNotFoundError) or not failure.name:
        return None
    parent = failure.name.rpartition(".")[0]
    # The parts of a namespace package, such as `google.cloud`, are separate libraries.
    is_submodule = globals_of(sys.modules.get(parent)).get("__file__") is not None
    is_opentelemetry = failure.name.partition(".")[0] == "opentelemetry"
    return None if is_submodule or is_opentelemetry else failure.name


def suggest_fix(entry: EntryPoint) -> str:
    """Return what to do about an instrumentation that fails to load."""
    package = distribution_name(entry.dist) or entry.module
    return (
        f"install matching versions of {package} and its dependencies, "
        f"or add {entry.name} to OTEL_PYTHON_DISABLED_INSTRUMENTATIONS"
    )
