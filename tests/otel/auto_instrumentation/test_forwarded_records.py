# SPDX-License-Identifier: Apache-2.0
"""A record that a worker forwards to its parent's loggers is exported once."""

from __future__ import annotations

import pytest

from tests.support.exporting import run_script

SCRIPT = """
import logging, multiprocessing
from logging.handlers import QueueHandler
from heliograph import otel

def work(queue):
    logging.root.handlers = [QueueHandler(queue)]
    logging.getLogger("shop").error("payment failed")

if __name__ == "__main__":
    otel.configure(service_name="shop", auto_instrument=True, signals=["logs"])
    logging.basicConfig()
    context = multiprocessing.get_context("spawn")
    queue = context.Queue()
    worker = context.Process(target=work, args=(queue,))
    worker.start()
    record = queue.get()
    logging.getLogger(record.name).handle(record)
    worker.join()
"""


@pytest.mark.slow
def test_record_of_a_spawned_worker_is_exported_once(collector, tmp_path):
    script = tmp_path / "shop.py"
    script.write_text(SCRIPT)

    completed = run_script(script, export_to=collector)

    assert [record.body for record in collector.logs].count("payment failed") == 1
    assert "payment failed" in completed.stderr
