# SPDX-License-Identifier: Apache-2.0
"""A response cache that lets many Modbus clients read a device that accepts one connection.

The gateway's polls and the clients' requests share one link, which caches the responses. A client
is served from the cache if the data is fresh enough; otherwise, its request goes to the device.

*   A read is served from a single cached response, never from several. Otherwise, a two-register
    counter could be torn between two readings, giving a value that the device never had.
*   Identical concurrent requests are coalesced.
*   Only one client request at a time queues on the link, so a poll waits for at most one.
*   While a unit is demoted, its clients share its turns with the polls.

The link also lets the gateway drop a queued write at the last moment (see `write_queue`).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import nullcontext
from contextvars import ContextVar
from typing import Any, Final, Literal

from heliograph.apps.gateway._exception_codes import (
    BUSY,
    GATEWAY_TARGET_NO_RESPONSE,
    RefusedError,
    to_client_exception,
)
from heliograph.modboss import (
    DeviceError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    Link,
    LinkError,
    ReplyTimeoutError,
)
from heliograph.modboss._link import Terms
from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.scheduler import Job, polling_task
lazy from heliograph.modboss import AsyncDevice, Unit
lazy from heliograph.modboss._links.request_queue import Request
lazy from heliograph.modboss._object_types import ObjectType

type Source = Literal["memory", "joined", "request"]
"""The source of a response: the cache, another client's request, or a dedicated request."""
type _ReadKey = tuple[int, int, int]
"""The function code, address and count of a read request."""

READS: Final[Mapping[int, ObjectType]] = {
    fc.READ_COILS: "coil",
    fc.READ_DISCRETE_INPUTS: "discrete_input",
    fc.READ_HOLDING_REGISTERS: "holding_register",
    fc.READ_INPUT_REGISTERS: "input_register",
}
"""The object type that each function code reads."""
_MAX_CACHED_RESPONSES: Final = 256
"""The cache size per device. Chosen to exceed the distinct requests of all its clients."""
_MAX_PENDING_REQUESTS: Final = 32
"""The maximum number of distinct pending requests per device. Clients time out within seconds."""

WRITE_GUARD: Final[ContextVar[Callable[[], None] | None]] = ContextVar("write_guard", default=None)
"""Called just before a write of the current task is sent. If it raises, the write is not sent."""
IS_LEASE_CHECK: Final = ContextVar("is_lease_check", default=False)
"""Whether the current task maintains a lease, and does nothing else."""


class SharedLink(Link):
    """A link that caches the responses of shared devices."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.client_lock: asyncio.Lock = asyncio.Lock()
        self._shared: dict[int, SharedDevice] = {}

    def share(self, unit: Unit) -> SharedDevice:
        """Return the shared device for a unit ID, which is the same for all entries that use it."""
        device = self._shared.get(unit.device_id)
        if device is None:
            device = self._shared[unit.device_id] = SharedDevice(self, unit)
        device.unit = unit  # a reload may have changed its timeout or spacing
        return device

    def _run(
        self, start: Callable[[Job], None], device_id: int | None = None
    ) -> Coroutine[Any, Any, Any]:
        # The leases of silent units queue like polls. Otherwise, each of their timeouts would
        # delay the watchdogs and safe values of the healthy units.
        if IS_LEASE_CHECK.get():
            is_silent = device_id in self._silent_units.silences
            polling_task.set(asyncio.current_task() if is_silent else None)
        return super()._run(start, device_id)

    def _observe(self, request: Request, outcome: Any) -> None:
        if IS_LEASE_CHECK.get() and isinstance(outcome, DeviceError):
            self._scheduler.put_calls_first(request.started_at)
        if (device := self._shared.get(request.device_id)) is not None:
            device.observe(
                request.function, request.address, request.argument, outcome, request.started_at
            )

    def _fail_queued(self, fault: LinkError) -> None:
        super()._fail_queued(fault)
        for device in self._shared.values():  # a failed connect affects every unit
            device.failed_at = time.monotonic()

    def _before_send(self, function: int) -> None:
        if function not in READS and (guard := WRITE_GUARD.get()) is not None:
            guard()


def shared_device_of(device: AsyncDevice[Any]) -> SharedDevice:
    """Return the shared view of a polled device. The first call starts tracking its responses."""
    assert isinstance(device.link, SharedLink)
    return device.link.share(device.unit)


class SharedDevice:
    """One device on a shared link, as the gateway's Modbus clients see it."""

    def __init__(self, link: SharedLink, unit: Unit) -> None:
        self.unit: Unit = unit
        self.failed_at: float = time.monotonic()
        """When a request last went unanswered, on the monotonic clock. It starts at the present,
        because a write from before a reload or takeover may have waited through an outage."""
        self._link = link
        # Each response with the time of its request, oldest first.
        self._cache: dict[_ReadKey, tuple[Sequence[int] | RefusedError, float]] = {}
        self._in_flight: dict[_ReadKey, asyncio.Task[Any]] = {}
        self._failed: RefusedError | None = None
        self._reject_until = 0.0
        self._unanswered: dict[_ReadKey, float] = {}
        """The clients' reads that have timed out, and until when each is rejected."""

    def observe(
        self, function: int, address: int, argument: Any, outcome: Any, started_at: float
    ) -> None:
        """Update the cache after a poll's or a client's request has completed.

        `outcome` is the response, or the exception that the request raised.
        """
        if isinstance(outcome, LinkError | GatewayPathError | GatewayTargetError):
            self.failed_at = time.monotonic()
        if function not in READS:
            # A write may have changed anything, even without a confirmation.
            if function != fc.READ_DEVICE_IDENTIFICATION:
                self._cache.clear()
        elif isinstance(outcome, LinkError):
            self._back_off((function, address, argument), outcome, started_at)
        elif isinstance(outcome, ExceptionReplyError):
            if outcome.refusal:
                self._store((function, address, argument), to_client_exception(outcome), started_at)
        elif not isinstance(outcome, BaseException):
            self._failed = None
            if len(outcome) == argument:
                self._store((function, address, argument), outcome, started_at)

    def _back_off(self, key: _ReadKey, error: LinkError, started_at: float) -> None:
        """Reject clients for as long as a failed read took, which leaves time for the polls.

        This covers the units that are never demoted: lone ones, and those that ignore some reads.
        """
        now = time.monotonic()
        until = now + (now - started_at)
        if self._failed is None and key in self._in_flight and isinstance(error, ReplyTimeoutError):
            # The polls succeed, so the device may just ignore requests for registers that it lacks.
            self._unanswered = {read: end for read, end in self._unanswered.items() if now < end}
            self._unanswered[key] = until
        else:
            self._failed = to_client_exception(error)
            self._reject_until = until

    def _store(
        self, key: _ReadKey, outcome: Sequence[int] | RefusedError, started_at: float
    ) -> None:
        self._cache.pop(key, None)
        self._cache[key] = outcome, started_at
        if len(self._cache) > _MAX_CACHED_RESPONSES:
            del self._cache[next(iter(self._cache))]

    def _lookup(self, key: _ReadKey, since: float) -> Sequence[int] | None:
        function, address, count = key
        for (cached_function, start, size), (outcome, started_at) in reversed(self._cache.items()):
            if started_at < since:
                break
            if isinstance(outcome, RefusedError):
                if (cached_function, start, size) == key:
                    raise RefusedError(outcome.code)
            elif (
                cached_function == function and start <= address and address + count <= start + size
            ):
                return outcome[address - start : address - start + count]
        return None

    async def read(
        self, function: int, address: int, count: int, max_age: float
    ) -> tuple[Sequence[int], Source]:
        """Return registers or bits that are at most `max_age` seconds old.

        Raises:
            RefusedError: The device rejected the request, did not respond, or is overloaded.
        """
        now = time.monotonic()
        key = (function, address, count)
        if (outcome := self._lookup(key, now - max_age)) is not None:
            return outcome, "memory"
        if self._failed is not None and now < self._reject_until:
            raise RefusedError(self._failed.code)
        if now < self._unanswered.get(key, now):
            raise RefusedError(GATEWAY_TARGET_NO_RESPONSE)
        source: Source = "joined"
        if (task := self._in_flight.get(key)) is None:
            if len(self._in_flight) >= _MAX_PENDING_REQUESTS:
                raise RefusedError(BUSY)
            source = "request"
            request = self._run_serialized(self.unit.read(READS[function], address, count))
            task = self._in_flight[key] = asyncio.create_task(request)
            task.add_done_callback(lambda task: self._on_done(key, task))
        # A client that disconnects must not cancel the request for the others.
        return await asyncio.shield(task), source

    def _on_done(self, key: _ReadKey, task: asyncio.Task[Any]) -> None:
        del self._in_flight[key]
        if not task.cancelled():
            task.exception()  # mark it as retrieved, since every client may have disconnected

    async def identify(self, kind: int, first: int) -> tuple[dict[int, bytes], int | None]:
        """Read the device identification objects, in the form that `Link.ask` returns.

        Raises:
            RefusedError: The device rejected the request or did not respond.
        """
        unit = self.unit
        terms = Terms(unit.timeout, unit.message_spacing)
        request = self._link.ask(fc.READ_DEVICE_IDENTIFICATION, first, kind, unit.device_id, terms)
        response: tuple[dict[int, bytes], int | None] = await self._run_serialized(request)
        return response

    async def _run_serialized(self, request: Coroutine[Any, Any, Any]) -> Any:
        try:
            if (silence := self._link.find_demotion(self.unit.device_id)) is not None:
                silence.require_turn()  # without waiting for other clients
            async with self._link.client_lock:
                silence = self._link.find_demotion(self.unit.device_id)
                with nullcontext() if silence is None else silence.take_turn():
                    return await request
        except DeviceError as error:
            raise to_client_exception(error) from None
        finally:
            request.close()  # in case it was canceled before it started
