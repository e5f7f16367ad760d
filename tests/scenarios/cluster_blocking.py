# SPDX-License-Identifier: Apache-2.0
"""Threads that share a blocking node, on real sockets, until that node leaves or exits.

Each thread's messages, requests and calls arrive in its order. A consumer that stops reading stops
its senders, errors are raised immediately, and everything that was accepted is delivered, even if
the shutdown races with the threads.

A seed determines the steps, but not how the threads interleave. No check depends on speed, so a
busy machine can only hide a violation.
"""

from __future__ import annotations

import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

from heliograph import partisan
from tests.scenarios.scenario import Scenario, Step, draw_options, draw_subset
from tests.support.timeouts import WAIT_TIMEOUT_S

__all__ = ["generate", "run"]

INBOX = "log"
RECEIVER = "receiver@127.0.0.1"
DEFAULT_CAPACITY = 400
FLOOD_MESSAGE_BYTES = 50_000
MAX_BUFFERED_BYTES = 80 * 2**20
"""More than the inbox, the send window and the kernel's largest socket buffers hold together."""
STALL_S = 0.05
"""How long a flood must make no progress to count as blocked."""
SHUTDOWN_ERRORS = (partisan.NodeClosedError, partisan.NotConnectedError, partisan.UnknownNodeError)
ACTIONS = ["send", "try_send", "request", "call", "flush", "flood", "send_invalid"]


def generate(rng):
    thread_count = rng.choice([1, 2, 4])
    actions = ["send", "send", *draw_subset(rng, ACTIONS)]
    steps = []
    for action in rng.choices(actions, k=rng.randint(2, 16)):
        options = {"thread": rng.randrange(thread_count)}
        if action in {"send", "try_send", "flood"}:
            options |= draw_options(rng, 0.35, ack=[True])
        if action in {"send", "try_send"}:
            options |= draw_options(rng, 0.7, count=[3, 20, 100])
            options |= draw_options(rng, 0.1, size=[20_000])
        steps.append(Step(action, **options))
    settings = draw_options(rng, 0.5, ending=["leave"], ends_after=[1, 10, 50], switch_s=[1e-5])
    return Scenario(
        *steps, **settings, **draw_options(rng, 0.25, capacity=[2, 20], send_buffer=[2048])
    )


def run(scenario):
    return BlockingRun(scenario).run()


@dataclass(eq=False)
class Entry:
    """A message, request or call in the ledger."""

    thread: int
    ack: bool
    is_accepted: bool | None = None
    """None while in doubt, as after an error during the shutdown."""
    follows_flush: bool = False
    """Whether its thread has flushed since its previous entry."""
    position: int | None = None
    """In the order of arrival."""


class BlockingRun:
    def __init__(self, scenario):
        self.settings = scenario.settings
        self.steps = scenario.steps
        self.violations = {}
        self.ledger = defaultdict(list)
        """Each thread's entries, in order."""
        self.flushed_threads = set()
        self.is_ending = False
        self.last_read_at = time.monotonic()
        self.consumer_lock = threading.Lock()
        """A flood holds it to stop the consumer."""

    def check(self, holds, invariant, example=""):
        if not holds:
            self.violations.setdefault(invariant, str(example)[:500])

    def run(self):
        with ExitStack() as stack:
            stack.callback(sys.setswitchinterval, sys.getswitchinterval())
            sys.setswitchinterval(self.settings.get("switch_s", sys.getswitchinterval()))
            self.pool = stack.enter_context(ThreadPoolExecutor(max_workers=16))
            self.receiver = stack.enter_context(self.create_node(RECEIVER))
            self.receiver.serve("test", "record", self.record_call)
            inbox = self.receiver.register(INBOX, capacity=self.capacity)
            consumer = self.pool.submit(self.consume, inbox)
            threads = self.run_sender()
            self.wait_for(lambda: all(thread.done() for thread in threads), "call-never-ends")
            self.wait_for(lambda: not self.find_missing(), "accepted-but-lost", self.find_missing)
            inbox.close()
        for future in [consumer, *threads]:
            error = future.exception()
            self.check(error is None, f"unexpected-{type(error).__name__}", error)
        for entries in self.ledger.values():
            self.check_order(entries)
        return self.violations

    @property
    def capacity(self):
        return self.settings.get("capacity", DEFAULT_CAPACITY)

    def create_node(self, name):
        limits = partisan.Limits(
            handshake=WAIT_TIMEOUT_S,
            shutdown_timeout=WAIT_TIMEOUT_S,
            send_buffer=self.settings.get("send_buffer", partisan.Limits().send_buffer),
        )
        protocol = partisan.ProtocolConfig(delivery=partisan.DeliveryConfig(window_bytes=2**20))
        return partisan.Node(name, limits=limits, protocol=protocol)

    def wait_for(self, condition, invariant, describe=str):
        """Wait for a condition, for as long as messages keep arriving."""
        while not condition():
            if time.monotonic() - self.last_read_at > WAIT_TIMEOUT_S:
                self.check(False, invariant, describe())
                return
            time.sleep(0.001)

    # -- The sender -------------------------------------------------------------------------------

    def run_sender(self):
        """Start the threads, and shut their node down after `ends_after` entries or all steps."""

        def is_due():
            has_enough = len(self.entries()) >= self.settings.get("ends_after", sys.maxsize)
            return has_enough or all(thread.done() for thread in threads)

        scripts = defaultdict(list)
        for step in self.steps:
            scripts[step.options.get("thread", 0)].append(step)
        with self.create_node("sender@127.0.0.1") as self.sender:
            self.sender.sync_join(RECEIVER, self.receiver.listen_addrs, timeout=WAIT_TIMEOUT_S)
            threads = [self.pool.submit(self.run_script, *script) for script in scripts.items()]
            self.wait_for(is_due, "call-never-ends")
            self.is_ending = True
            if self.settings.get("ending") == "leave":
                dropped = self.sender.leave()
                self.check(not dropped, "leave-drops-messages", dropped)
        return threads

    def run_script(self, thread, steps):
        try:
            for step in steps:
                getattr(self, f"do_{step.action}")(**step.options | {"thread": thread})
        except SHUTDOWN_ERRORS as error:
            self.check(self.is_ending, "error-before-shutdown", repr(error))

    def submit(self, thread, transmit, *, ack=False, size=0):
        """Enter a message in the ledger, and pass its body to `transmit`."""
        entry = Entry(thread, ack, follows_flush=thread in self.flushed_threads)
        self.flushed_threads.discard(thread)
        body = [thread, len(self.ledger[thread]), bytes(size)]
        self.ledger[thread].append(entry)
        entry.is_accepted = transmit(body) is not False
        body.clear()  # the caller may reuse its objects

    def do_send(self, thread, count=1, size=0, *, ack=False):
        options = {"ack": True} if ack else {}  # an option could select a slower path

        def send(body):
            self.sender.send(RECEIVER, INBOX, body, **options)

        for _ in range(count):
            self.submit(thread, send, ack=ack, size=size)

    def do_try_send(self, thread, count=1, size=0, *, ack=False):
        def try_send(body):
            return self.sender.try_send(RECEIVER, INBOX, body, ack=ack)

        for _ in range(count):
            self.submit(thread, try_send, ack=ack, size=size)

    def do_request(self, thread):
        def request(body):
            reply = self.sender.request(RECEIVER, INBOX, body, timeout=WAIT_TIMEOUT_S)
            self.check(reply == body, "wrong-reply", reply)

        self.submit(thread, request)

    def do_call(self, thread):
        def call(body):
            # By default, calls bypass the messages on a channel of their own.
            result = self.sender.call(
                RECEIVER, "test", "record", [body], channel="undefined", timeout=WAIT_TIMEOUT_S
            )
            self.check(result is None, "wrong-reply", result)

        self.submit(thread, call)

    def do_flush(self, thread):
        remaining = self.sender.flush(timeout=WAIT_TIMEOUT_S)
        self.check(not remaining, "never-acknowledged", remaining)
        self.flushed_threads.add(thread)

    def do_send_invalid(self, thread):
        for node, body, error in [
            (RECEIVER, object(), partisan.EncodeError),
            ("stranger@127.0.0.1", thread, partisan.UnknownNodeError),
        ]:
            try:
                self.sender.send(node, INBOX, body)
            except error:
                continue
            self.check(False, "error-not-raised", error.__name__)

    def do_flood(self, thread, *, ack=False):
        """Stop the consumer, and send until `send` blocks."""
        entries = self.ledger[thread]
        max_length = len(entries) + MAX_BUFFERED_BYTES // FLOOD_MESSAGE_BYTES

        def resume_once_blocked():
            length = None
            while length != (length := len(entries)):
                time.sleep(STALL_S)
            self.consumer_lock.release()

        self.consumer_lock.acquire()
        watcher = self.pool.submit(resume_once_blocked)
        while not watcher.done() and len(entries) < max_length:
            self.do_send(thread, size=FLOOD_MESSAGE_BYTES, ack=ack)
        self.check(len(entries) < max_length, "no-backpressure", f"with ack={ack}")

    # -- The receiver -----------------------------------------------------------------------------

    def record_call(self, body):
        """Put a call into the inbox, behind the messages that have arrived before it."""
        self.receiver.send(RECEIVER, INBOX, body)

    def consume(self, inbox):
        for position, item in enumerate(inbox):
            is_request = isinstance(item, partisan.Request)
            thread, index, _ = item.message if is_request else item
            with self.consumer_lock:
                entry = self.ledger[thread][index]
                self.check(entry.position is None, "duplicate", entry)
                entry.position = position
            self.last_read_at = time.monotonic()
            if is_request:
                item.reply(item.message)

    # -- Checks -----------------------------------------------------------------------------------

    def entries(self):
        return [entry for entries in [*self.ledger.values()] for entry in entries]

    def find_missing(self):
        return [entry for entry in self.entries() if entry.is_accepted and entry.position is None]

    def check_order(self, entries):
        """Check one thread's entries.

        Only an `ack=True` message may be overtaken: by one without `ack`, before the next flush,
        and if it had to wait at the sender because an inbox or a send buffer was full.
        """
        may_wait = len(self.entries()) >= self.capacity or any(
            step.action == "flood" or "size" in step.options for step in self.steps
        )
        may_wait |= "send_buffer" in self.settings
        last_position = -1
        last_settled_position = -1
        for entry in entries:
            if entry.follows_flush:
                last_settled_position = last_position
            if entry.position is None:
                continue
            self.check(entry.is_accepted is not False, "rejected-but-delivered", entry)
            minimum = last_settled_position if may_wait and not entry.ack else last_position
            self.check(entry.position > minimum, "out-of-order", entry)
            last_position = max(last_position, entry.position)
            if not entry.ack:
                last_settled_position = entry.position
