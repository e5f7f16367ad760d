# SPDX-License-Identifier: Apache-2.0
"""The persistent workers of a data loader export their data when the process exits.

PyTorch is too large for a test dependency, so the script imitates how its workers end.
"""

import sys

import pytest

from tests.support.exporting import run_script

SCRIPT = """
import multiprocessing.util, signal, sys, types
import heliograph
from heliograph import otel

FORK = multiprocessing.get_context("fork")

def work(indices, results, done):
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # PyTorch's handler doesn't run Python either
    while (index := indices.get()) is not None:
        with heliograph.span("mill.load"):
            pass
        results.put(index)
    assert done.is_set()

class Iterator:
    _persistent_workers = True

    def __init__(self):
        self._workers_done_event = FORK.Event()
        self._index_queues = [FORK.Queue()]
        self.results = FORK.Queue()
        arguments = *self._index_queues, self.results, self._workers_done_event
        self._workers = [FORK.Process(target=work, args=arguments, daemon=True)]
        self._workers[0].start()

    def load(self):
        self._index_queues[0].put(1)
        self.results.get()

def train():
    global iterator
    iterator = Iterator()
    iterator.load()

def run_in_child(target):
    child = FORK.Process(target=target)
    child.start()
    child.join()

module = types.SimpleNamespace(_MultiProcessingDataLoaderIter=Iterator)
sys.modules["torch.utils.data.dataloader"] = module
otel.configure(signals=["traces"], undeclared="export", delay=600, exit_timeout=20)
train()
run_in_child(train)  # it must only stop its own worker
iterator.load()
"""


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
def test_persistent_workers_flush_before_they_are_terminated(receiver):
    run_script(SCRIPT, export_to=receiver)

    assert len(receiver.accepted("traces")) == 3
