# SPDX-License-Identifier: Apache-2.0
"""Decides whether an installed package is application code or a library."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Final
lazy from importlib.metadata import packages_distributions

from heliograph._util.application_code import packages

# An import string, such as `shop.wsgi:application` or `shop:create_app()`.
_IMPORT_STRING: Final = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_][\w.]*(?:\(.*\))?")
_MODULE_OPTIONS: Final = frozenset({"-m", "-A", "--app", "--settings"})
_LAUNCHERS: Final = frozenset(
    {"celery", "daphne", "django", "fastapi", "flask", "granian", "gunicorn", "hypercorn"}
    | {"litestar", "pytest", "quart", "uvicorn", "waitress"}
    | {"aiohttp", "arq", "dramatiq", "rq", "sanic", "streamlit", "taskiq"}
)
_MODULE_VARIABLES: Final = ("DJANGO_SETTINGS_MODULE", "FLASK_APP")


def register_command(command: Sequence[str]) -> None:
    """Register the application that a command such as `gunicorn shop.wsgi` starts."""
    words = [part for word in command for part in word.split("=", 1)]
    packages.update(
        {
            _top_level(word)
            for previous, word in pairwise(words)
            if previous in _MODULE_OPTIONS
            or _IMPORT_STRING.fullmatch(word)
            or word.endswith((".wsgi", ".asgi"))
        }
        - _LAUNCHERS
    )


def application_packages() -> frozenset[str]:
    """Return the names of the top-level packages that count as application code."""
    configured = (_top_level(os.environ.get(name, "")) for name in _MODULE_VARIABLES)
    return _with_siblings(frozenset(packages).union(filter(None, configured)))


def _top_level(module: str) -> str:
    return re.split(r"[.:]", module)[0]


@lru_cache(1)
def _with_siblings(names: frozenset[str]) -> frozenset[str]:
    """Add the packages that were installed together with `names`, such as a project's Django apps.

    Reading all metadata is slow, so it is skipped for an application that runs from a checkout.
    """
    directories = [Path(entry) for entry in sys.path if str(entry).endswith("-packages")]
    if not any(os.access(path / name, os.F_OK) for path in directories for name in names):
        return names
    try:
        owners = {
            name: set(distributions) for name, distributions in packages_distributions().items()
        }
    except Exception:  # noqa: BLE001 - any installed distribution may have invalid metadata
        return names
    # A namespace package belongs to several distributions, which may be libraries.
    application_owners = [owners[name] for name in names if len(owners.get(name, ())) == 1]
    return names.union(
        name for name, distributions in owners.items() if distributions in application_owners
    )
