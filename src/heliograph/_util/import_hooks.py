# SPDX-License-Identifier: Apache-2.0
"""Patch other packages' modules when the application imports them, without importing them."""

from __future__ import annotations

import sys
from _thread import get_ident
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any


class ImportHook:
    """A `sys.meta_path` finder that passes each of some modules to a function once it has run.

    Args:
        callbacks: The functions, by module name.
    """

    def __init__(self, callbacks: Mapping[str, Callable[[Any], object]]) -> None:
        self._callbacks = callbacks
        self._searching_threads: set[int] = set()

    def notify_imported(self) -> None:
        """Call the functions of the modules that are already imported."""
        for name, callback in self._callbacks.items():
            if (module := sys.modules.get(name)) is not None:
                callback(module)

    def install(self) -> None:
        """Start watching imports."""
        if self not in sys.meta_path:
            sys.meta_path.insert(0, self)

    def uninstall(self) -> None:
        """Stop watching imports."""
        with suppress(ValueError):
            sys.meta_path.remove(self)

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        """Return the other finders' result for a watched module, with its loader wrapped."""
        if name not in self._callbacks or name in sys.modules:
            return None
        thread = get_ident()
        if thread in self._searching_threads:  # other hooks also call all finders
            return None
        self._searching_threads.add(thread)
        try:
            finders = [finder for finder in sys.meta_path if hasattr(finder, "find_spec")]
            specs = (finder.find_spec(name, path, target) for finder in finders)
            spec: Any = next(filter(None, specs), None)
        finally:
            self._searching_threads.discard(thread)
        if spec is not None and spec.loader is not None:
            spec.loader = _NotifyingLoader(spec.loader, self._callbacks[name])
        return spec


class _NotifyingLoader:
    """A proxy for a loader, which isn't patched because other modules or hooks may share it."""

    def __init__(self, loader: Any, callback: Callable[[Any], object]) -> None:
        self._loader = loader
        self._callback = callback

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        self._callback(module)
