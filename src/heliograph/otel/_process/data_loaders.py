# SPDX-License-Identifier: Apache-2.0
"""Lets the persistent workers of PyTorch's data loaders make their final export.

They are still running when the process exits, so `multiprocessing` terminates them. PyTorch handles
that signal in C and exits immediately. Just before, they are therefore asked to finish, as they are
when their loader is deleted.
"""

from __future__ import annotations

import gc
import sys
import time
from multiprocessing import active_children
from typing import Any, Final

from heliograph.otel._process.hooks import guarded

FINALIZER_PRIORITY: Final = 20
"""`multiprocessing` runs higher priorities first, and closes its queues at 10."""


def stop_persistent_workers(deadline: float) -> None:
    """Ask the workers to finish, and wait for them until `deadline` on the monotonic clock."""
    module: Any = sys.modules.get("torch.utils.data.dataloader")
    if module is None or not active_children():
        return
    with guarded("The final export of PyTorch's persistent workers"):
        iterator_class = module._MultiProcessingDataLoaderIter
        # `isinstance` would evaluate the application's lazy proxies.
        iterators = [item for item in gc.get_objects() if issubclass(type(item), iterator_class)]
        workers: list[Any] = []
        for iterator in iterators:
            # A forked child also has the iterators of its parent, whose workers must keep running.
            running = set(getattr(iterator, "_workers", ())).intersection(active_children())
            if running and iterator._persistent_workers:
                iterator._workers_done_event.set()
                for queue in iterator._index_queues:
                    queue.put(None)
                workers += running
        for worker in workers:
            worker.join(max(0.0, deadline - time.monotonic()))
