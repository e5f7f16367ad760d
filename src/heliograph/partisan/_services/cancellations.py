# SPDX-License-Identifier: Apache-2.0
"""Tracks whether peers still wait for their requests and calls, so that canceled work is skipped.

A heliograph node that stops waiting sends a cancellation, which has the `request_number` of a
request's tag or of a call's PID. It also fails its pending work when its last connection closes,
but may no longer be able to report that. Neither sign depends on clocks.
"""

from __future__ import annotations

import weakref
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from heliograph.partisan._local.inbox import Arrival, Inbox
from heliograph.partisan._protocol.heliograph_marks import request_number
from heliograph.partisan._services.processes import Request, Requester
from heliograph.partisan.wire import Term
lazy from heliograph.partisan._local.event_reporter import EventReporter

_MAX_CANCELLATIONS: Final = 16_384
"""How many cancellations are remembered."""


class Cancellations:
    """The incoming requests of one node, and the cancellations of its requests and calls."""

    def __init__(self, reporter: EventReporter) -> None:
        self._reporter = reporter
        self._count = 0
        self._canceled: dict[int, int] = {}  # the value of `_count` at each, oldest first
        self._requesters: defaultdict[str | None, Requester] = defaultdict(Requester)
        # A `WeakSet` would add two calls of Python functions to every request.
        self._requests: set[weakref.ref[Request]] = set()
        # Computing a number adds a tenth to a request's cost, so this starts at the first need.
        self._by_number: weakref.WeakValueDictionary[int, Request] = weakref.WeakValueDictionary()

    def requester(self, peer: str | None) -> Requester:
        """Return the state of a peer's current connections."""
        return self._requesters[peer]

    def is_canceled(self, request: Request) -> bool:
        """Return whether a request's cancellation has arrived."""
        return bool(self._canceled) and request._number in self._canceled

    def track(self, request: Request, arrival: Arrival) -> None:
        """Track a request that has entered an inbox."""
        request._arrival = arrival
        self._requests.add(weakref.ref(request, self._requests.discard))
        if self._canceled:
            self._by_number[request._number] = request

    def watch_call(self, peer: str, caller: Term) -> Callable[[], bool]:
        """Return a function that reports whether a call that has just arrived is still awaited.

        A call's cancellation follows it on the same connection. An earlier one with the same number
        is from a previous incarnation, whose PIDs the caller may reuse.
        """
        requester = self._requesters[peer]
        earlier_count = self._count

        def is_awaited() -> bool:
            if self._count == earlier_count:
                return requester.is_waiting
            is_canceled = self._canceled.get(request_number(caller), 0) > earlier_count
            return requester.is_waiting and not is_canceled

        return is_awaited

    def cancel(self, number: int) -> None:
        """Record a cancellation, and remove its request if that is still unread."""
        if not self._canceled:
            self._by_number.update({request._number: request for request in self._live_requests()})
        self._count += 1
        self._canceled[number] = self._count
        if len(self._canceled) > _MAX_CANCELLATIONS:
            del self._canceled[next(iter(self._canceled))]
        request = self._by_number.pop(number, None)
        if request is not None:
            self._withdraw(request)

    def peer_disconnected(self, peer: str, *, is_heliograph: bool) -> None:
        """Cancel the work of a heliograph node whose last incoming connection has closed."""
        requester = self._requesters.pop(peer, None)
        if requester is not None and is_heliograph:
            requester.is_waiting = False
            for request in self._live_requests():
                if request._requester is requester:
                    self._withdraw(request)

    def _withdraw(self, request: Request) -> None:
        arrival = request._arrival
        request._arrival = None
        if arrival is not None and arrival.withdraw(request):
            self.count_skipped(request, arrival.inbox)

    def count_skipped(self, request: Request, inbox: Inbox) -> None:
        """Count a canceled request that the application will not receive."""
        inbox.skipped += 1
        self._reporter.dropped("canceled", peer=request.peer, target=inbox.name)

    def _live_requests(self) -> list[Request]:
        """Return the requests to which an inbox or the application still refers."""
        return [request for reference in self._requests.copy() if (request := reference())]

    def has_unanswered(self) -> bool:
        """Return whether the application holds a request whose sender awaits the reply."""
        return any(
            request._arrival is not None and request._arrival.is_read and not request._is_answered
            for request in self._live_requests()
        )
