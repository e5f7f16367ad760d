# SPDX-License-Identifier: Apache-2.0
"""A worker finds its server's settings in the stacks, without disturbing the process.

Slower tests of `/metrics` and of the export do the same under the real servers.
"""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from heliograph._util.servers import count_server_workers, master_age_ns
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


def call_from(module, server, function):
    """Call a function below a frame that looks like a method of a server in that module."""
    method = eval("lambda self: function()", {"__name__": module, "function": function})
    return method(server)


GUNICORN = SimpleNamespace(cfg=SimpleNamespace(workers=4))


@pytest.fixture
def spawned(monkeypatch):
    """Make this process look like a child of `multiprocessing`."""
    monkeypatch.setattr(multiprocessing, "parent_process", object)


def test_worker_count_is_read_from_the_servers_frame():
    assert call_from("gunicorn.arbiter", GUNICORN, count_server_workers) == 4
    assert call_from("gunicorn.util", None, count_server_workers) == 0


def test_worker_count_is_read_from_the_uwsgi_module(monkeypatch):
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(numproc=3))

    assert count_server_workers() == 3


@pytest.mark.parametrize(("reload", "expected"), [(False, 4), (True, 0)])
def test_uvicorns_worker_count_is_ignored_with_reload(spawned, reload, expected):
    server = SimpleNamespace(config=SimpleNamespace(workers=4, reload=reload))

    assert call_from("uvicorn.server", server, count_server_workers) == expected


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
class TestMasterAge:
    def test_spawned_worker_gets_the_age_of_its_parent(self, spawned):
        assert call_from("gunicorn.arbiter", GUNICORN, master_age_ns) > 0

    def test_age_is_zero_in_the_master(self):
        assert call_from("gunicorn.arbiter", GUNICORN, master_age_ns) == 0

    def test_age_is_zero_if_the_parent_is_not_visible(self, spawned, monkeypatch):
        monkeypatch.setattr(os, "getppid", lambda: 0)  # as for a parent in another PID namespace

        assert call_from("gunicorn.arbiter", GUNICORN, master_age_ns) == 0
