# SPDX-License-Identifier: Apache-2.0
"""Support for a process that gevent patches after `configure`.

The workers of `gunicorn -k gevent --preload` apply gevent's monkey patches after the fork, when the
exporter's threads have already started.
"""

from __future__ import annotations

import queue
import sys
import threading
from typing import Any, Final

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


def update_urllib3_ssl_context() -> None:
    """Give urllib3 gevent's `SSLContext` class, if urllib3 was imported before the patch.

    That happens if the master process has exported before it forks a worker. Once `ssl` is patched,
    the original class raises `RecursionError`.
    """
    monkey: Any = sys.modules.get("gevent.monkey")
    urllib3_ssl: Any = sys.modules.get("urllib3.util.ssl_")
    if not (hasattr(monkey, "get_original") and monkey.is_module_patched("ssl")):
        return
    if getattr(urllib3_ssl, "SSLContext", None) is monkey.get_original("ssl", "SSLContext"):
        urllib3_ssl.SSLContext = sys.modules["ssl"].SSLContext
