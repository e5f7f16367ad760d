# SPDX-License-Identifier: Apache-2.0
"""Turns the bridge on in children of `multiprocessing` that begin as new programs.

A forked child has its parent's bridge. One that is spawned, or comes from a fork server, only
imports the main module; a bridge that was configured below `if __name__ == "__main__":` is missing
there, and all that the child's events say. So the settings travel with the child: `multiprocessing`
pickles each new process together with `current_process()._config`, which holds what its children
inherit, and unpickling our entry calls `configure`.

The arguments alone don't say everything: the working directory and the variables choose catalogs,
too. Without its parent's catalogs, a child would export the fields that they call sensitive.
"""

from __future__ import annotations

import logging
import os
import pickle
from contextlib import ExitStack, chdir, suppress
from multiprocessing import context, process
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from heliograph.catalog import Catalog

if TYPE_CHECKING:
    from collections.abc import Mapping

_log: Final = logging.getLogger("heliograph.otel")


class _Inheritance:
    """The arguments of `configure`; unpickled, it has called it."""

    def __init__(self, arguments: Mapping[str, Any], folder: str) -> None:
        self._arguments = arguments
        self._folder = folder

    def __reduce__(self) -> tuple[Any, ...]:
        pickled = b""
        starter = context.get_spawning_popen()
        if starter is not None:
            try:
                pickled = pickle.dumps(self._arguments)
            except Exception as failure:  # noqa: BLE001 - an argument may be anything
                _log.warning(
                    "A child process can't get this process's settings of `configure`, so call it "
                    "there: %s",
                    failure,
                )
        # The child of a fork server has the variables that were set when that server began.
        stale = getattr(starter, "method", None) == "forkserver"
        return _inherit, (pickled, self._folder, _variables() if stale else None)


def _variables() -> dict[str, str]:
    # Not by `items`: another thread may remove a variable meanwhile.
    ours = [name for name in os.environ if name.startswith(("OTEL_", "HELIOGRAPH_"))]
    return {name: os.environ.get(name, "") for name in ours}


def _inherit(
    pickled: bytes, folder: str, variables: Mapping[str, str] | None
) -> _Inheritance | None:
    if not pickled:
        return None
    if variables is not None:
        for name in _variables().keys() - variables.keys():
            del os.environ[name]
        os.environ.update(variables)
    from heliograph.otel import configure  # which needs this module

    try:
        arguments = pickle.loads(pickled)  # noqa: S301 - from the parent, as the process itself
        with ExitStack() as back:
            with suppress(OSError):  # the folder is gone, and the settings may not need it
                back.enter_context(chdir(folder))
            configure(**arguments)
    except Exception:  # noqa: BLE001 - the child has work of its own to do
        _log.exception("A child process can't export its events")
        return None
    return _Inheritance(arguments, folder)


def hand_down(number: int, arguments: Mapping[str, Any]) -> None:
    """Let children configure a bridge as this process did."""
    catalogs = arguments["catalogs"]
    if isinstance(catalogs, Catalog):
        arguments = {**arguments, "catalogs": [each.file for each in catalogs.documents]}
    folder = os.curdir
    with suppress(OSError):  # the working directory has been deleted
        folder = str(Path.cwd())
    _inheritable()[f"heliograph.otel.{number}"] = _Inheritance(arguments, folder)


def stop_handing_down(number: int) -> None:
    """Let children begin without this bridge."""
    _inheritable().pop(f"heliograph.otel.{number}", None)


def _inheritable() -> dict[str, Any]:
    # Without the attribute, as another version of Python may be, children configure by themselves.
    found: dict[str, Any] = getattr(process.current_process(), "_config", {})
    return found
