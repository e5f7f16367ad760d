# SPDX-License-Identifier: Apache-2.0
"""Prints, as JSON, how importing heliograph and calling `configure` changes this process."""

from __future__ import annotations

import atexit
import gc
import importlib
import json
import multiprocessing
import os
import signal
import sys
import threading
from types import LazyImportType, ModuleType

LIBRARIES = (
    "asyncio",
    "concurrent.futures.thread",
    "multiprocessing.pool",
    "typing_extensions",  # it patches `typing`
    "flask",
    "gunicorn.workers.base",
    "prometheus_client",
    "uvicorn.server",
)
changes = set()
lazy_imports = set()
"""These names change when they are first used."""


def record_calls(owner, name, kind):
    """Record the modules of heliograph that call a function, for hooks that can't be listed."""
    original = getattr(owner, name)

    def record(*args, **options):
        caller = sys._getframe(1).f_globals["__name__"]
        if caller.startswith("heliograph"):
            changes.add(f"{kind} {caller.removeprefix('heliograph.')}")
        return original(*args, **options)

    setattr(owner, name, record)


def snapshot(modules):
    """Return the process-wide state, and the functions and methods of `modules`, by name."""
    state = {signum.name: signal.getsignal(signum) for signum in signal.Signals}
    state |= {f"thread {thread.name}": True for thread in threading.enumerate()}
    state |= {f"environment {name}": sys.intern(value) for name, value in os.environ.items()}
    if any("heliograph" in name for name in multiprocessing.current_process()._config):
        state["inherited settings"] = True
    for finder in sys.meta_path:
        state[f"finder {finder.__module__.removeprefix('heliograph.')}"] = True
    for module in modules:
        for name, value in vars(module).copy().items():
            if isinstance(value, LazyImportType):
                lazy_imports.add(f"{module.__name__}.{name}")
            if callable(value) and not isinstance(value, ModuleType):
                state[f"{module.__name__}.{name}"] = value
            if isinstance(value, type) and value.__module__ == module.__name__:
                for member, function in vars(value).items():
                    if callable(function):
                        state[f"{module.__name__}.{value.__name__}.{member}"] = function
    return state


for library in LIBRARIES:
    importlib.import_module(library)
record_calls(os, "register_at_fork", "fork")
record_calls(atexit, "register", "atexit")
record_calls(gc, "freeze", "gc.freeze")
record_calls(gc, "get_objects", "gc.get_objects")
loaded = [
    module
    for name, module in sys.modules.items()
    if type(module) is ModuleType and name != "__main__"
]
importlib.import_module("concurrent.futures").ThreadPoolExecutor  # noqa: B018 - cached on first use
before = snapshot(loaded)

from heliograph import otel  # noqa: E402 - importing it is part of the change

otel.configure("none", auto_instrument=True, disabled_hooks=sys.argv[1:], exit_timeout=0)
after = snapshot(loaded)
changes.update(key for key in before | after if before.get(key) is not after.get(key))
sys.stdout.write(json.dumps(sorted(changes - lazy_imports)))
