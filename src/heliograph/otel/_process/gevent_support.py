# SPDX-License-Identifier: Apache-2.0
"""Support for a process that gevent or eventlet patches after `configure`.

The workers of `gunicorn -k gevent --preload` apply gevent's monkey patches after the fork, when the
exporter's threads have already started.
"""

from __future__ import annotations

import queue
import sys
import threading
from functools import cache
from importlib.util import find_spec
from typing import Any, Final

from heliograph._util.import_hooks import ImportHook

_GET_IDENT_AT_IMPORT: Final = threading.get_ident


def is_patched_late() -> bool:
    """Return whether gevent has patched `threading` since this module was imported.

    New threads are then greenlets, while existing threads and locks are still native.
    """
    return threading.get_ident is not _GET_IDENT_AT_IMPORT


def create_inbox() -> queue.SimpleQueue[Any]:
    """Create the queue that a new thread waits on.

    The class is looked up on each call, because a greenlet that waits on the unpatched one blocks
    the whole process.
    """
    return queue.SimpleQueue()


@cache  # subscribes only once
def keep_urllib3_patchable() -> None:
    """Give urllib3 gevent's `SSLContext` as soon as gevent patches `ssl`, if it ever does.

    urllib3 keeps references to the original class. gevent would warn about them, and all HTTPS
    requests, including the application's own, would raise `RecursionError`.
    """
    if "gevent" in sys.modules or find_spec("gevent") is not None:
        _import_hook.install()
        _import_hook.notify_imported()


def _subscribe(gevent_events: Any) -> None:
    _import_hook.uninstall()
    gevent_events.subscribers.append(lambda _event: _replace_ssl_context())
    _replace_ssl_context()  # the application may have imported urllib3 before an earlier patch


def _replace_ssl_context() -> None:
    monkey: Any = sys.modules.get("gevent.monkey")
    if not (hasattr(monkey, "get_original") and monkey.is_module_patched("ssl")):
        return
    for name in "urllib3.util", "urllib3.util.ssl_":
        module: Any = sys.modules.get(name)
        if getattr(module, "SSLContext", None) is monkey.get_original("ssl", "SSLContext"):
            module.SSLContext = sys.modules["ssl"].SSLContext


def can_import_urllib3() -> bool:
    """Return False if eventlet may yet patch `ssl`, because it announces that to no one."""
    patcher: Any = sys.modules.get("eventlet.patcher")
    if hasattr(patcher, "is_monkey_patched") and patcher.is_monkey_patched("socket"):
        return True
    return "urllib3" in sys.modules or find_spec("eventlet") is None


_import_hook: Final = ImportHook({"gevent.events": _subscribe})
