# SPDX-License-Identifier: Apache-2.0
"""Looking for a server in other threads' stacks doesn't disturb the process."""

from __future__ import annotations

import subprocess
import sys

from tests.support.timeouts import WAIT_TIMEOUT_S

COUNT_WHILE_THREADS_EXIT = """
import gc
import threading
import time

from heliograph._util.servers import count_server_workers


def descend(depth):
    time.sleep(0)
    if depth:
        descend(depth - 1)


def run_short_threads():
    while not done.is_set():
        thread = threading.Thread(target=descend, args=(5,))
        thread.start()
        thread.join()


done = threading.Event()
threading.Thread(target=run_short_threads).start()
gc.callbacks.append(lambda *_: time.sleep(0.0002))  # like a finalizer that releases the GIL
gc.set_threshold(1)
counts = set()
for _ in range(100):
    counts.add(count_server_workers())
    time.sleep(0)
gc.callbacks.clear()
done.set()
print(*counts)
"""


def test_count_survives_thread_switches_during_garbage_collection():
    command = [sys.executable, "-c", COUNT_WHILE_THREADS_EXIT]

    output = subprocess.check_output(command, text=True, timeout=WAIT_TIMEOUT_S)

    assert output.strip() == "0"
