# SPDX-License-Identifier: Apache-2.0
"""The calls and requests of a cluster scenario, and the checks of their outcomes."""

# ruff: noqa: ASYNC109 - steps pass their timeout on to the node

from __future__ import annotations

import asyncio
import itertools
import math
import time
from contextlib import suppress
from dataclasses import dataclass

from heliograph import partisan
from tests.scenarios.cluster_faults import DOCUMENTED_ERRORS, RECOVERY_S, FaultyCluster
from tests.scenarios.cluster_nodes import Incarnation, full_name

SHUTDOWN_MARGIN_S = 0.2
"""Allows for latency and the clock's resolution at both ends of a shutdown."""
MAX_CLOSING_S = 1
"""How long before the end of a shutdown a call may cross the closing connections."""
CANCELLATION_MARGIN_S = 0.05
"""How long after its cancellation has arrived a queued request may still be read."""


@dataclass(eq=False)
class Call:
    """A call or a request."""

    caller: Incarnation
    callee: Incarnation
    token: int
    takes: float
    timeout: float
    is_request: bool
    result: object
    called_at: float = math.inf
    held_until: float = 0
    """The end of the network delay during which it was sent."""
    abandoned_at: float = math.inf
    """When it timed out or was canceled."""
    is_retryable: bool = False
    """Whether its error claims that it has not started."""

    def __repr__(self):
        kind = "request" if self.is_request else "call"
        return f"{kind} {self.token} from {self.caller} to {self.callee}"

    @property
    def started_at(self):
        return self.callee.started_at_of(self.token)


class CallingCluster(FaultyCluster):
    """Adds calls and requests. The subclass adds the messages."""

    def __init__(self, scenario):
        super().__init__(scenario)
        self.calls = []
        """By token."""

    async def do_call(
        self,
        node="a",
        peer="b",
        *,
        count=1,
        takes=0,
        request=False,
        channel=None,
        timeout=5,
        cancel_after=None,
        returns_none=False,
    ):
        async def call_until_canceled(call):
            with suppress(TimeoutError):
                async with asyncio.timeout(cancel_after):
                    await self.call_and_check(call, channel)

        self.may_block_channels |= request
        if node == peer:
            return
        for _ in range(count):
            token = len(self.calls)
            result = None if returns_none else token
            call = Call(self.nodes[node], self.nodes[peer], token, takes, timeout, request, result)
            self.calls.append(call)
            self.start_on(node, call_until_canceled(call))

    async def call_and_check(self, call, channel):
        call.called_at = time.monotonic()
        call.held_until = self.network.stalled_until[call.caller.name, call.callee.name]
        try:
            reply = await self.invoke(call, channel)
        except asyncio.CancelledError:
            call.abandoned_at = time.monotonic()
            raise
        except partisan.CallError as error:
            is_inbox_closed = call.is_request and self.calm_since() > call.called_at
            if not is_inbox_closed:
                self.check_rejection(error, call)
        except partisan.NoReplyError:
            call.abandoned_at = time.monotonic()
            self.check_unanswered_call(call)
            self.check(self.may_time_out(call), "reply-lost", call)
        except DOCUMENTED_ERRORS as error:
            self.check_unanswered_call(call)
            self.check(self.calm_since() > call.called_at, "call-fails", repr(error))
        else:
            self.check(reply == call.result, "wrong-reply", f"{reply!r} for {call}")

    async def invoke(self, call, channel):
        node = call.caller.node
        peer = full_name(call.callee.name)
        arguments = [call.takes, call.token, call.result]
        options = {"channel": channel, "timeout": call.timeout}
        try:
            if call.is_request:
                return await node.request(peer, "jobs", arguments, **options)
            return await node.call(peer, "test", "echo", arguments, **options)
        except (partisan.CallError, *DOCUMENTED_ERRORS) as error:
            if not error.may_have_started:
                call.is_retryable = True
            elif not isinstance(error, partisan.CallError):
                self.check_late_call(call)
            raise

    def on_call_start(self, callee, token):
        """Check that work doesn't start once its cancellation has arrived."""
        call = self.calls[token]
        self.trace(callee, "started", call)
        if callee is not call.callee or not self.has_stayed_connected(call):
            return
        delayed_until = self.network.stalled_until[call.caller.name, callee.name]
        canceled_at = max(call.abandoned_at + self.latency, delayed_until)
        arrived_together = canceled_at <= call.held_until
        was_queued = canceled_at + CANCELLATION_MARGIN_S < time.monotonic()
        self.check(not arrived_together and not was_queued, "canceled-work-starts", call)

    def has_stayed_connected(self, call):
        """Return whether every connection that could carry a cancellation has been intact."""
        closed_at = self.oracle.logs[call.caller].closed_at[call.callee.name]
        disturbances = [
            self.disturbed_until["connections"],
            self.disturbed_until["nodes"],
            closed_at + RECOVERY_S,
        ]
        return not self.busy and max(disturbances) < call.called_at

    def may_time_out(self, call):
        # A node that has just restarted must get its responses too.
        return (
            call.takes + 2 * self.latency >= call.timeout
            or call.callee.stopped
            or call.caller.stopped
            or self.calm_since(ignore_nodes=not call.is_request) > call.called_at
            or (call.is_request and "overflow" in self.settings)
            or (call.is_request and self.was_behind_a_backlog(call))
            or self.may_answer_predecessor(call)
        )

    def was_behind_a_backlog(self, call):
        """Return whether a slow consumer left a request too little time to finish."""
        if "work" not in self.settings:
            return False
        if call.started_at is None:
            return call.callee.last_read_at["jobs"] + 2 * self.settings["work"] >= time.monotonic()
        return call.started_at + call.takes + self.latency >= call.called_at + call.timeout

    def may_answer_predecessor(self, call):
        """Return whether the result may have been written to the caller's previous incarnation.

        An overlay's hello has no incarnation, so the callee uses its old connection to a restarted
        caller until the close arrives. The caller then gets a truthful `may_have_started`.
        """
        if "manager" not in self.settings or call.started_at is None:
            return False
        return call.started_at + call.takes <= call.caller.started_at + self.latency

    def check_rejection(self, error, call):
        """Check that a call was only rejected during a shutdown."""
        callees = [node for node in self.oracle.logs if node.name == call.callee.name]
        ends = [shutdown.ended_at for callee in callees for shutdown in callee.shutdowns]
        # A caller keeps rejecting calls itself until it notices that the shutdown is over.
        was_shutting_down = ends and max(*ends, self.calm_since()) >= call.called_at
        is_due = error.reason == "shutdown" and was_shutting_down
        self.check(is_due, "call-rejected-without-shutdown", repr(error))
        self.check(not error.may_have_started, "rejection-in-doubt", repr(error))

    def check_late_call(self, call):
        """Check that a draining node didn't leave a call in doubt that it never started."""
        if call.started_at is not None or self.is_disturbed(call, call.called_at):
            return
        for shutdown in call.callee.shutdowns:
            ends_at = min(shutdown.ended_at, time.monotonic())
            is_due = shutdown.started_at < call.called_at < ends_at - MAX_CLOSING_S
            self.check(not is_due, "late-call-not-rejected", call)

    def is_disturbed(self, call, since):
        """Return whether anything but the callee's graceful shutdown can explain a failure."""
        return (
            call.callee.host.crashed
            or self.has_removed_node
            or any(shutdown.ended_at + RECOVERY_S > since for shutdown in call.caller.shutdowns)
            or self.disturbed_until["network"] > since
            or (self.may_block_channels and self.disturbed_until["consumers"] > since)
        )

    def check_unanswered_call(self, call):
        """Check that a call didn't fail merely because its server shut down gracefully."""
        started_at = call.started_at
        if started_at is None or self.may_answer_predecessor(call):
            return
        ends_at = started_at + call.takes + SHUTDOWN_MARGIN_S
        if ends_at > call.called_at + call.timeout or self.is_disturbed(call, started_at):
            return
        shutdowns = [
            shutdown for shutdown in call.callee.shutdowns if shutdown.ended_at >= started_at
        ]
        if shutdowns:
            self.check(ends_at > shutdowns[0].drains_until, "shutdown-aborts-call", call)

    def check_started_calls(self, node):
        """Check the calls and requests that a node has started, once it has stopped."""
        for token in [*node.calls_started_at, *node.requests_started_at]:
            self.check(not self.calls[token].is_retryable, "retryable-call-runs", self.calls[token])
        if "stall" in {step.action for step in self.steps}:
            return  # a blocked event loop delays the start of a shutdown
        for shutdown, started_at in itertools.product(
            node.shutdowns, node.calls_started_at.values()
        ):
            is_late = shutdown.started_at + SHUTDOWN_MARGIN_S < started_at < shutdown.ended_at
            self.check(not is_late, "call-starts-during-shutdown", node)
