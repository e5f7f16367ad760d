# SPDX-License-Identifier: Apache-2.0
"""A worker on Trio that finishes its backlog of jobs on SIGTERM.

The deadline is set on the consumer's nursery, inside the node's block, where the consumer can still
send its results. See "Graceful shutdown" in docs/clustering/membership.md.
"""

import logging
import signal

import trio

from heliograph.partisan import Inbox, Node

logger = logging.getLogger(__name__)

WILL_RETURN = True
"""Whether a replacement takes the same name, so that peers should buffer its jobs."""


async def work(node: Node, jobs: Inbox) -> None:
    """Send each job back as its result, until the inbox is closed and empty."""
    async for job in jobs:
        await node.send("shop@127.0.0.1", "results", job, ack=True)


async def main() -> None:
    """Run the worker until it receives SIGTERM."""
    node = Node("worker@127.0.0.1", listen="127.0.0.1:10201")
    jobs = node.register("jobs")
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with node:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(work, node, jobs)
                await anext(signals)
                jobs.close()
                nursery.cancel_scope.deadline = trio.current_time() + 4
            if nursery.cancel_scope.cancelled_caught:
                logger.error("Canceled the consumer of %r, with %d unread", jobs.name, len(jobs))
            if not WILL_RETURN:
                await node.leave()


if __name__ == "__main__":
    trio.run(main)
