# SPDX-License-Identifier: Apache-2.0
"""The shutdown thread's fallback, and the signal state that `configure` must respect or reset."""

from __future__ import annotations

import signal
import sys
import threading

import pytest

from heliograph.otel._process import shutdown
from tests.support.exporting import run_script


@pytest.mark.parametrize("thread", [None, threading.Thread()])
def test_shutdown_runs_in_the_caller_without_a_live_thread(thread, monkeypatch):
    phases = []
    monkeypatch.setattr(shutdown._state, "thread", thread)
    monkeypatch.setattr(shutdown._state, "latest", None)
    monkeypatch.setattr(shutdown, "shutdown_functions", [phases.append])

    assert shutdown.Shutdown("now").done.is_set()
    assert phases == ["now"]


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_signal_handler_installed_by_c_code_is_left_in_place():
    script = """
import faulthandler, signal
from heliograph import otel

faulthandler.register(signal.SIGTERM)
otel.configure("none")
signal.raise_signal(signal.SIGTERM)
"""
    assert "most recent call first" in run_script(script).stderr


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform == "win32", reason="needs fork and signals")
def test_forked_child_discards_the_signal_that_its_parent_received():
    script = """
import os, signal, threading
from heliograph import otel
from heliograph.otel._process import shutdown

otel.configure("none", exit_timeout=60)
parent = os.getpid()
resume = threading.Event()
shutdown.shutdown_functions.append(lambda phase: os.getpid() != parent or resume.wait())
signal.raise_signal(signal.SIGTERM)
if os.fork() == 0:
    os._exit(7)
print(os.waitstatus_to_exitcode(os.wait()[1]), flush=True)
resume.set()
threading.Event().wait()
"""
    assert run_script(script, exit_code=-signal.SIGTERM).stdout == "7\n"
