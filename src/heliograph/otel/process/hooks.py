# SPDX-License-Identifier: Apache-2.0
"""Hooks: the named changes to the host process, such as monkey patches and signal handlers.

Code that changes the process does so under one of these names, so that users can turn the change
off. docs/reference/processes.md describes each hook, and a test compares that list with a snapshot
of the process. A hook is never uninstalled, because another tool may have wrapped it in turn.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Collection, Generator
from contextlib import contextmanager
from functools import wraps
from typing import Final, Literal, ParamSpec, TypeAlias, get_args

HookName: TypeAlias = Literal[
    "signals",
    "atexit",
    "os_exit",
    "spawn",
    "gc",
    "log_fields",
    "log_export",
    "instrumentations",
    "import_hook",
    "existing_objects",
    "request_boundaries",
    "prometheus_client",
]
HOOK_NAMES: Final[tuple[HookName, ...]] = get_args(HookName)
DISABLED_HOOKS_ENV_VAR: Final = "HELIOGRAPH_DISABLED_HOOKS"

_log: Final = logging.getLogger("heliograph.otel")
_Params = ParamSpec("_Params")
_disabled_by_argument: Final[set[str]] = set()
_failed_features: Final[set[str]] = set()


def disabled_by_environment() -> list[str]:
    """Return the names in `HELIOGRAPH_DISABLED_HOOKS`, including unknown ones."""
    return os.environ.get(DISABLED_HOOKS_ENV_VAR, "").lower().replace(",", " ").split()


def set_disabled(names: Collection[str]) -> None:
    """Set the hooks that are disabled in addition to those in the environment variable."""
    _disabled_by_argument.update(names)
    _disabled_by_argument.intersection_update(names)


def is_enabled(name: HookName) -> bool:
    """Return whether a hook may be installed. This is too slow for a hot path."""
    return name not in _disabled_by_argument and name not in disabled_by_environment()


def hook(name: HookName) -> Callable[[Callable[_Params, object]], Callable[_Params, None]]:
    """Decorate a function that installs a hook, so that it is skipped if the hook is disabled.

    The function is also `guarded`, so it never raises into the application.
    """

    def decorate(install: Callable[_Params, object]) -> Callable[_Params, None]:
        @wraps(install)
        def install_if_enabled(*args: _Params.args, **options: _Params.kwargs) -> None:
            if is_enabled(name):
                with guarded(f"The {name} hook"):
                    install(*args, **options)

        return install_if_enabled

    return decorate


@contextmanager
def guarded(feature: str) -> Generator[None]:
    """Suppress errors in a block that relies on another package's private names, and warn once.

    Args:
        feature: What stops working if the block fails, as the subject of a sentence.
    """
    try:
        yield
    except Exception as failure:  # noqa: BLE001 - a new version of a package may raise anything
        if feature not in _failed_features:
            _failed_features.add(feature)
            _log.warning(
                "%s is unavailable, probably because of an unsupported package version: %r",
                feature,
                failure,
            )
