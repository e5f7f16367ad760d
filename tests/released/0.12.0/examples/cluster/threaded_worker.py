# SPDX-License-Identifier: Apache-2.0
"""A worker on a blocking node that finishes its backlog of jobs on SIGTERM.

A thread can't be canceled, so the consumer is a daemon thread, which doesn't keep the process alive
if it misses the deadline. An executor's threads would, until their jobs have finished. See
"Graceful shutdown" in docs/clustering/membership.md.
"""

import logging
import signal
import threading
import time

from heliograph.partisan import BlockingInbox, BlockingNode, Node

logger = logging.getLogger(__name__)

WILL_RETURN = True
"""Whether a replacement takes the same name, so that peers should buffer its jobs."""


def work(node: BlockingNode, jobs: BlockingInbox) -> None:
    """Send each job back as its result, until the inbox is closed and empty."""
    for job in jobs:
        node.send("shop@127.0.0.1", "results", job, ack=True)


def stop_consumer(inbox: BlockingInbox, consumer: threading.Thread) -> None:
    """Close the inbox, and wait for its consumer to finish the backlog."""
    inbox.close()
    consumer.join(timeout=4)
    if consumer.is_alive():
        logger.error("Gave up waiting for the consumer %r", consumer.name)


def main() -> None:
    """Run the worker until it receives SIGTERM."""
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())

    with Node("worker@127.0.0.1", listen="127.0.0.1:10201") as node:
        jobs = node.register("jobs")
        consumer = threading.Thread(target=work, args=(node, jobs), name="jobs", daemon=True)
        consumer.start()
        while not stopping.is_set():  # wait() would miss a signal that another thread receives
            time.sleep(0.1)
        stop_consumer(jobs, consumer)
        if not WILL_RETURN:
            node.leave()


if __name__ == "__main__":
    main()
