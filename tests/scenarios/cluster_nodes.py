# SPDX-License-Identifier: Apache-2.0
"""The nodes of a cluster scenario, and the application that reads their inboxes."""

import asyncio
import math
import time
from collections import defaultdict
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from random import Random

from heliograph import partisan
from heliograph.partisan._protocol.causal import CausalConfig
from heliograph.poller import Poller
from tests.support.faulty_network import Host

INBOXES = ("jobs", "logs")
TOPIC = "news"
# The timeouts are shorter than the defaults, because even idle time costs CPU time.
MAX_BACKOFF_S = 1
RETAIN_S = 8
MAX_CAUSAL_WAIT_S = 8
SUFFICIENT_MAX_PENDING = 1024
"""A `CausalConfig.max_pending` that one `ack=True` sender can't exceed, because it pauses first."""
MAX_DETECTION_S = 11
"""The time after which heartbeats have detected a dead connection."""


def full_name(name):
    return f"{name}@127.0.0.1"


def short_name(name):
    return name.partition("@")[0]


def select(settings, *names):
    return {name: settings[name] for name in names if name in settings}


def may_force_early(settings):
    """Return whether the number of waiting causal messages may force their delivery."""
    return settings.get("max_pending", math.inf) < SUFFICIENT_MAX_PENDING


def create_node(name, port, settings, rng):
    delivery = partisan.DeliveryConfig.in_seconds(
        retransmit_limit=MAX_BACKOFF_S,
        **select(settings, "window_messages", "window_bytes"),
        **select(settings, "retransmit_burst", "incoming_streams"),
    )
    protocol = partisan.ProtocolConfig.in_seconds(
        idle_timeout=5,
        ping_timeout=2,
        ping_attempts=2,
        backoff_limit=MAX_BACKOFF_S,
        retain=RETAIN_S,
        delivery=delivery,
        causal=CausalConfig.in_seconds(
            max_wait=MAX_CAUSAL_WAIT_S, **select(settings, "max_pending")
        ),
        detection=partisan.DetectionConfig() if "detection" in settings else None,
    )
    managers = {
        "HyParView": partisan.HyParView(),
        "Static": partisan.Static([], interval=MAX_BACKOFF_S),
    }
    return partisan.Node(
        full_name(name),
        listen=f"127.0.0.1:{port}",
        channels=[partisan.Channel("data", 2)],
        causal_labels=["chat"],
        manager=managers.get(settings.get("manager")),
        limits=partisan.Limits(handshake=2, **select(settings, "send_buffer")),
        protocol=protocol,
        rng=rng,
        **select(settings, "secret", "trace"),
    )


@dataclass
class Shutdown:
    started_at: float
    drains_until: float
    """Calls that finish before this time must get their result."""
    ended_at: float = math.inf


@dataclass
class Pause:
    until: float = 0
    remaining_reads: int = 0
    """How many messages the consumer reads before it blocks."""
    ends_with_batch: bool = False
    """Whether the consumer then reads as many messages as `len(inbox)` promises."""


class Incarnation:
    """One run of a node.

    It reports the messages that it reads, and the calls and requests that it starts, to `observer`,
    which is a `FaultyCluster`.
    """

    def __init__(self, name, port, settings, observer):
        self.name = name
        self.port = port
        self.host = Host(name)
        self.started_at = time.monotonic()
        self.stopped_at = math.inf
        """When it crashed or started to shut down."""
        rng = Random(f"{settings.get('seed')}:{name}:{self.started_at}")
        self.node = create_node(name, port, settings, rng)
        self.node.serve("test", "echo", self._echo)
        self.calls_started_at = {}
        """When each served call started, by its token."""
        self.requests_started_at = {}
        """When the application received each request, by its token."""
        self.is_draining = False
        """Whether it has begun to exit with its consumers still running."""
        self.has_left = False
        """Whether its exit has followed a `leave()`."""
        self.shutdowns = []
        """Its calls of `leave()`, and its exit."""
        self.calm_since = math.inf
        """Once it has stopped: since when no fault had kept it from reporting what it read."""
        self.last_read_at = defaultdict(float)
        """By inbox."""
        self.poller = Poller()
        self.node.poll_with(self.poller)
        self.inboxes = {}
        self._settings = settings
        self._observer = observer
        self._consumers = {}
        self._responders = []
        self._pauses = defaultdict(Pause)
        self._full_until = defaultdict(float)
        self._stop_requested = asyncio.Event()

    def __repr__(self):
        return self.name

    @property
    def stopped(self):
        return self._stop_requested.is_set()

    async def start(self):
        started = asyncio.Event()
        self._task = self.host.run(asyncio.create_task, self._run(started))
        await started.wait()

    async def stop(self, *, drain=False):
        """Exit the node's block. Without `drain`, the consumers are canceled first."""
        self.stopped_at = time.monotonic()
        self._stop_requested.set()
        self.is_draining = drain
        if not drain:
            self._cancel_consumers()
        if self.host.crashed:  # interrupt the graceful shutdown
            asyncio.get_running_loop().call_soon(self._task.cancel)
        with self._recording_shutdown():
            await asyncio.wait([self._task])
        self._cancel_consumers()
        for responder in self._responders:
            responder.cancel()
        if not self._task.cancelled():
            self._task.result()

    def _cancel_consumers(self):
        for consumer in self._consumers.values():
            consumer.cancel()

    def started_at_of(self, token):
        """Return when a call or request started here, or None."""
        return self.calls_started_at.get(token, self.requests_started_at.get(token))

    async def leave(self, seconds):
        with self._recording_shutdown(seconds):
            await self.node.leave(timeout=seconds)

    @contextmanager
    def _recording_shutdown(self, seconds=None):
        now = time.monotonic()
        shutdown = Shutdown(now, now + min(self.node.limits.shutdown_timeout, seconds or math.inf))
        self.shutdowns.append(shutdown)
        yield
        shutdown.ended_at = time.monotonic()

    async def _echo(self, seconds, token, result):
        self.calls_started_at[token] = time.monotonic()
        self._observer.on_call_start(self, token)
        return await asyncio.sleep(seconds, result)

    async def _respond(self, request):
        seconds, _, result = request.message
        request.reply(await asyncio.sleep(seconds, result))

    async def _run(self, started):
        for name in (*INBOXES, TOPIC):
            self.open_inbox(name)
        async with self.node:
            started.set()
            await self._stop_requested.wait()

    def open_inbox(self, name):
        create = self.node.subscribe if name == TOPIC else self.node.register
        self.inboxes[name] = create(name, **select(self._settings, "capacity", "overflow"))
        self._consumers[name] = asyncio.create_task(self._consume(self.inboxes[name]))

    async def close_inbox(self, name):
        """Close an inbox, and wait until its consumer has drained it."""
        self.host.run(self.inboxes[name].close)
        await self._consumers[name]

    def pause(self, inbox, pause):
        self._pauses[inbox] = pause

    def last_full_at(self, name):
        """Return the last time at which an inbox had a reason to make its senders wait."""
        inbox = self.inboxes.get(name)
        if inbox is None:  # the node is about to start
            return math.inf
        if inbox.overflow != "wait":
            return 0
        return math.inf if len(inbox) >= inbox.capacity else self._full_until[name]

    async def _consume(self, inbox):
        idle_since = time.monotonic()
        async for item in inbox:
            self._process(inbox, item, idle_since)
            delay = self._settings.get("work", 0)
            pause = self._pauses[inbox.name]
            if pause.remaining_reads:
                pause.remaining_reads -= 1
            else:
                delay = max(delay, pause.until - time.monotonic())
            if delay:
                await asyncio.sleep(delay)
                if pause.ends_with_batch:
                    self._read_batch(inbox)
            idle_since = time.monotonic()

    def _read_batch(self, inbox):
        try:
            while length := len(inbox):
                for _ in range(length):
                    self._process(inbox, inbox.receive_nowait(), time.monotonic())
        except partisan.InboxEmpty, partisan.InboxClosedError:
            self._observer.check(False, "inbox-length-wrong", f"{length} is too high")
        with suppress(partisan.InboxEmpty, partisan.InboxClosedError):
            inbox.receive_nowait()
            self._observer.check(False, "inbox-length-wrong", "0 is too low")

    def _process(self, inbox, item, idle_since):
        now = time.monotonic()
        self.last_read_at[inbox.name] = now
        if len(inbox) + 1 >= inbox.capacity:
            self._full_until[inbox.name] = now
        if isinstance(item, partisan.Request):
            _, token, _ = item.message
            self.requests_started_at[token] = now
            self._observer.on_call_start(self, token)
            self._responders.append(self.host.run(asyncio.create_task, self._respond(item)))
        else:
            self._observer.on_read(self, inbox.name, item, idle_since)
