# SPDX-License-Identifier: Apache-2.0
"""An adapter for a pymodbus client that the application has connected and continues to own.

Since version 3.6, pymodbus serializes the requests on each client, so the application's requests
and heliograph's don't interfere. The client remains responsible for connecting, timeouts and
retrying reads.

pymodbus accepts a late response as the response to the next request, so the adapter tracks missed
responses and probes the unit first (see `late_responses`). The link can't do that, because every
device that is given the same client creates its own link.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from heliograph._util.hosts import format_address
from heliograph._util.signatures import signature_of
from heliograph.modboss._engine.attempts import run_without_loop
from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.blocking_calls import start_blocking
from heliograph.modboss._links.client_interface import FUNCTIONS
from heliograph.modboss._links.demotion import SilentUnits
from heliograph.modboss._links.exchange import UNCONFIRMED_WRITE, describe_request
from heliograph.modboss._links.late_responses import LateResponses, response_byte_count
from heliograph.modboss._links.probe_history import ProbeHistory
from heliograph.modboss._links.probes import ProbePlan
from heliograph.modboss._links.pymodbus_compat import (
    confirmation_of,
    fault_of,
    has_serial_framing,
    max_transmissions_of,
    server_of,
    suspend_retries,
)
from heliograph.modboss._links.write_checks import Confirmation, check_confirmation
from heliograph.modboss._timing import TURNAROUND_DELAY_S
from heliograph.modboss.errors import OptionError
from heliograph.modboss.faults import (
    DesyncError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    LinkError,
    ReplyTimeoutError,
    UnconfirmedWriteError,
    WriteMismatchError,
)

_SCHEMES: Final = {"tcp": "tcp", "tls": "tls", "udp": "udp", "serial": "rtu"}
_METHODS: Final = {**FUNCTIONS, fc.READ_DEVICE_IDENTIFICATION: "read_device_information"}
# The minimum delay after a probe, in which a device may close the connection.
_DELAY_AFTER_PROBE_S: Final = 0.1

reported: Final = ContextVar("reported", default=False)
"""Whether events are already emitted for this request, so that instrumentation must skip it."""


def adapt_client(where: object) -> object:
    """Wrap a pymodbus client in a `PymodbusClient`, and return any other object unchanged."""
    # If the application has a pymodbus client, it has already imported this module.
    base: Any = sys.modules.get("pymodbus.client.base")
    if not hasattr(base, "ModbusBaseSyncClient"):
        return where
    if isinstance(where, base.ModbusBaseSyncClient):
        return _SyncPymodbusClient(where)
    if isinstance(where, base.ModbusBaseClient):
        return _AsyncPymodbusClient(where)
    return where


class _Request(NamedTuple):
    device_id: int
    function: int
    address: int
    quantity: int
    arguments: Mapping[str, Any]
    """The other keyword arguments of the pymodbus method."""
    confirmation: Confirmation | None = None
    """What the response must repeat, or None if this is not a write."""


class _ClientState:
    """The state that all adapters of one pymodbus client share."""

    def __init__(self) -> None:
        self.late = LateResponses()
        self.probe_histories: defaultdict[int, ProbeHistory] = defaultdict(ProbeHistory)
        self.silent_units = SilentUnits()
        # One of these locks is held from a request's first probe until its outcome is recorded.
        self.task_lock = asyncio.Lock()
        self.thread_lock = threading.Lock()
        self.busy_until = 0.0
        """The `time.monotonic()` until which a canceled request may occupy a serial line, or 0."""


_states: Final = WeakKeyDictionary[Any, _ClientState]()


class PymodbusClient(ABC):
    """Implements `heliograph.modboss.Client` on top of a pymodbus client.

    Attributes:
        about: Event metadata that describes the server.
        name: The server's URL, in the format that transports use.
        silent_units: The unresponsive units, which all links that use the client share.
        can_broadcast: Whether a write to unit 0 is a broadcast.
        message_spacing: The idle time in seconds that the next request needs after a probe.
        may_probe: Whether probes may precede the next request.
        probe_histories: What is known about probing each unit, by unit ID.
    """

    _is_blocking = False

    def __init__(self, client: Any) -> None:
        self._client = client
        self._state = _states.setdefault(client, _ClientState())
        self.probe_histories: defaultdict[int, ProbeHistory] = self._state.probe_histories
        self.silent_units: SilentUnits = self._state.silent_units
        self._has_serial_framing = has_serial_framing(client)
        self.message_spacing: float = 0.0
        self.may_probe: bool = True
        # The argument was renamed in 3.10.
        parameters = signature_of(client.read_coils).parameters
        self._unit_keyword = "device_id" if "device_id" in parameters else "slave"
        # Versions without this argument have a client option for broadcasts instead.
        self.can_broadcast: bool = "no_response_expected" in parameters and self._has_serial_framing
        self.about: Mapping[str, Any] = server_of(client)
        kind = client.comm_params.comm_type.name.lower()
        endpoint = host = self.about["server_address"]
        if (port := self.about.get("server_port")) is not None:
            endpoint = format_address(host, port)
        self.name: str = f"{_SCHEMES[kind]}://{endpoint}"

    def check(self, *, in_thread: bool, **options: object) -> None:
        """Reject an async client in a synchronous `Device`, and options that the client owns."""
        if in_thread and not self._is_blocking:
            kind = type(self._client).__name__
            raise OptionError(
                f"{kind} runs on the application's event loop, which a Device cannot wait for; "
                f"pass it to an AsyncDevice, or pass the Device a {kind.removeprefix('Async')}"
            )
        passed = [name for name, value in options.items() if value is not None]
        if passed:
            raise OptionError(
                f"{' and '.join(passed)}: your pymodbus client controls connections and timeouts; "
                "configure this on the client",
                options=passed,
            )

    # -- One method per function code -------------------------------------------------------------

    async def read_coils(self, address: int, count: int, device_id: int) -> list[int]:
        """Read coils, function 1."""
        response = await self._request(_build_read(device_id, fc.READ_COILS, address, count))
        return [int(bit) for bit in response.bits[:count]]

    async def read_discrete_inputs(self, address: int, count: int, device_id: int) -> list[int]:
        """Read discrete inputs, function 2."""
        request = _build_read(device_id, fc.READ_DISCRETE_INPUTS, address, count)
        return [int(bit) for bit in (await self._request(request)).bits[:count]]

    async def read_holding_registers(self, address: int, count: int, device_id: int) -> list[int]:
        """Read holding registers, function 3."""
        request = _build_read(device_id, fc.READ_HOLDING_REGISTERS, address, count)
        return list((await self._request(request)).registers)

    async def read_input_registers(self, address: int, count: int, device_id: int) -> list[int]:
        """Read input registers, function 4."""
        request = _build_read(device_id, fc.READ_INPUT_REGISTERS, address, count)
        return list((await self._request(request)).registers)

    async def write_coil(self, address: int, value: int, device_id: int) -> None:
        """Write one coil, function 5."""
        await self._write(device_id, fc.WRITE_SINGLE_COIL, address, value, value=bool(value))

    async def write_register(self, address: int, value: int, device_id: int) -> None:
        """Write one holding register, function 6."""
        await self._write(device_id, fc.WRITE_SINGLE_REGISTER, address, value, value=value)

    async def write_coils(self, address: int, values: Sequence[int], device_id: int) -> None:
        """Write coils, function 15."""
        bits = [bool(value) for value in values]
        await self._write(device_id, fc.WRITE_MULTIPLE_COILS, address, len(bits), values=bits)

    async def write_registers(self, address: int, values: Sequence[int], device_id: int) -> None:
        """Write holding registers, function 16."""
        await self._write(
            device_id, fc.WRITE_MULTIPLE_REGISTERS, address, len(values), values=list(values)
        )

    async def mask_write_register(
        self, address: int, masks: tuple[int, int], device_id: int
    ) -> None:
        """Modify bits of a holding register, function 22."""
        and_mask, or_mask = masks
        await self._write(
            device_id,
            fc.MASK_WRITE_REGISTER,
            address,
            (and_mask, or_mask),
            and_mask=and_mask,
            or_mask=or_mask,
        )

    async def read_identification(
        self, first: int, kind: int, device_id: int
    ) -> tuple[dict[int, bytes], int | None]:
        """Read device identification objects, function 43/14. See `ModbusClient`."""
        arguments = {"read_code": kind, "object_id": first}
        response = await self._request(
            _Request(device_id, fc.READ_DEVICE_IDENTIFICATION, 0, 0, arguments)
        )
        return response.information, response.next_object_id if response.more_follows else None

    # -- Sending ----------------------------------------------------------------------------------

    async def _write(
        self, device_id: int, function: int, address: int, content: Any, **arguments: Any
    ) -> None:
        """Send a write, whose response must repeat `address` and `content`."""
        arguments["address"] = address
        if self.can_broadcast and not device_id:
            arguments["no_response_expected"] = True
        quantity = 0 if function == fc.MASK_WRITE_REGISTER else content  # see `RequestFields`
        confirmation = Confirmation(address, content)
        await self._request(
            _Request(device_id, function, address, quantity, arguments, confirmation)
        )

    async def _resynchronize(self, request: _Request) -> None:
        """Probe the unit until a late response can't be mistaken for the response to `request`."""
        if not self.may_probe or "no_response_expected" in request.arguments:
            return
        history = self.probe_histories[request.device_id]
        plan = ProbePlan(
            self.name, self._state.late, history, request[:4], stays_behind=self._stays_behind
        )
        while probe := plan.next_probe():
            # A device may close each connection after one response, which the probe would use up.
            must_reconnect = not self._client.connected
            with plan.record_outcome(probe, skips_mismatch=True):
                await self._send(_build_read(request.device_id, *probe), is_probe=True)
            if plan.must_pause:  # wait for the probe's own response, and discard it
                await self._sleep(self._client.comm_params.timeout_connect)
            if must_reconnect or plan.must_pause:
                self._reset_connection()
            await self._sleep(max(self.message_spacing, _DELAY_AFTER_PROBE_S))

    @property
    def _stays_behind(self) -> bool:
        """Whether the client never discards a response, so that a repeated read would be stale."""
        is_network = self.about["network_transport"] != "serial"
        return self._is_blocking and self._has_serial_framing and is_network

    async def _resynchronize_and_send(self, request: _Request) -> Any:
        """Send a request after any probes."""
        if request.device_id in self._state.late:
            await self._resynchronize(request)
        return await self._send(request)

    async def _send(self, request: _Request, *, is_probe: bool = False) -> Any:
        """Send one request, validate its response, and record whether another may still arrive."""
        device_id, function, _, _, arguments, _ = request
        method = getattr(self._client, _METHODS[function])
        started_at = time.monotonic()
        token = reported.set(True)
        try:
            self._connect()
            # A write is sent only once, since it may be a command.
            with nullcontext() if request.confirmation is None else suspend_retries(self._client):
                response = await self._call(
                    request, method, {self._unit_keyword: device_id, **arguments}
                )
        except Exception as error:
            fault = fault_of(error, self._describe(request))
            if fault is None:
                raise
            if fault.doubt:
                self._state.late.expire(device_id)
                self._record_missed(request, self._count_transmissions(request, started_at))
            raise fault from error
        except KeyboardInterrupt, SystemExit:  # under gevent, a signal can interrupt the client
            self._record_missed(request, self._count_transmissions(request, started_at))
            raise
        finally:
            reported.reset(token)
        if "no_response_expected" in arguments:
            await self._sleep(TURNAROUND_DELAY_S)
            return None
        if not device_id and isinstance(response, bytes | str | None):
            return None  # up to pymodbus 3.7, a client option enables broadcasts
        self._accept_response(request, response, started_at, is_probe=is_probe)
        return response

    def _accept_response(
        self, request: _Request, response: Any, started_at: float, *, is_probe: bool
    ) -> None:
        """Update the unit's outstanding responses, and raise the response's error, if any."""
        device_id, function, address, quantity, _, _ = request
        late = self._state.late
        # Each transmission may get a response. Only pymodbus 3.10 to 3.16 report their retries.
        retries = getattr(response, "retries", self._count_transmissions(request, started_at) - 1)
        refusal: ExceptionReplyError | WriteMismatchError | None = None
        try:
            self._validate(request, response, is_probe=is_probe)
        except LinkError, GatewayTargetError:
            self._record_missed(request, 1 + retries)
            raise
        except (ExceptionReplyError, WriteMismatchError) as error:
            refusal = error
        may_be_late = False
        if function in fc.WRITES:
            may_be_late = late.may_be_late_confirmation(request[:4], confirms=refusal is None)
            if may_be_late:
                late.unconfirmed_since.setdefault(device_id, time.monotonic())
            else:
                late.clear(device_id)
        if device_id in late:
            late.record_response(
                device_id, function, quantity, address, refused=refusal is not None
            )
        self._record_missed(request, retries)
        if may_be_late and self.may_probe:
            is_from_unit = not isinstance(refusal, GatewayPathError)
            error_type = UnconfirmedWriteError if is_from_unit else ReplyTimeoutError
            raise error_type(f"{self._describe(request)}: {UNCONFIRMED_WRITE}")
        if refusal is not None:
            raise refusal
        if self._has_serial_framing and _count_surplus_bytes(request, response) > 0:
            self._record_missed(request)  # probably a late response to the application's request
        elif function in fc.READS:
            self.probe_histories[device_id].reads.record_answered((function, address, quantity))

    def _validate(self, request: _Request, response: Any, *, is_probe: bool) -> None:
        """Raise a `DeviceError` unless `response` is a normal response to `request`."""
        function = request.function
        if getattr(response, "function_code", None) != function:
            description = self._describe(request)
            responded_to = getattr(response, "function_code", function) & ~fc.EXCEPTION_BIT
            fault = fault_of(response, description) if responded_to == function else None
            raise fault or DesyncError(
                f"{description}: the response is for function {responded_to}"
            )
        if request.confirmation is not None:
            check_confirmation(self.name, function, request.confirmation, confirmation_of(response))
        elif is_probe and _count_surplus_bytes(request, response):
            # Any other read is unambiguous, so its caller reports a wrong number of values.
            raise DesyncError(f"{self._describe(request)}: the response belongs to another request")

    def _count_transmissions(self, request: _Request, started_at: float) -> int:
        """Return how many times the client may have sent a request, judging by its duration."""
        if request.confirmation is not None:
            return 1
        timeout_s = self._client.comm_params.timeout_connect
        timeouts = int((time.monotonic() - started_at) / timeout_s) if timeout_s else 0
        return min(1 + timeouts, max_transmissions_of(self._client))

    def _record_missed(self, request: _Request, transmissions: int = 1) -> None:
        for _ in range(transmissions):
            self._state.late.missed(
                request.device_id, request.function, request.quantity, address=request.address
            )

    def _describe(self, request: _Request) -> str:
        return f"{self.name}, {describe_request(request[:4])}"

    @abstractmethod
    async def _request(self, request: _Request) -> Any:
        """Lock the client, resynchronize the unit if necessary, and send the request."""

    @abstractmethod
    def _connect(self) -> None:
        """Connect if the client would do that for a request."""

    @abstractmethod
    async def _call(
        self, request: _Request, method: Callable[..., Any], arguments: Mapping[str, Any]
    ) -> Any:
        """Call the client's method for a request."""

    @abstractmethod
    async def _sleep(self, seconds: float) -> None:
        """Wait while holding the client's lock."""

    @abstractmethod
    def _reset_connection(self) -> None:
        """Discard the responses that the client has not read."""


class _AsyncPymodbusClient(PymodbusClient):
    """Runs the requests of an async client in the current task."""

    async def _request(self, request: _Request) -> Any:
        state = self._state
        async with state.task_lock:
            if state.busy_until:
                await asyncio.sleep(state.busy_until - time.monotonic())
                state.busy_until = 0.0
            return await self._resynchronize_and_send(request)

    def _connect(self) -> None:
        """Do nothing, because an async client reconnects in the background."""

    async def _call(
        self, request: _Request, method: Callable[..., Any], arguments: Mapping[str, Any]
    ) -> Any:
        task = asyncio.current_task()
        assert task is not None
        cancellations = task.cancelling()
        started_at = time.monotonic()
        try:
            return await method(**arguments)
        finally:
            if task.cancelling() > cancellations:
                self._record_missed(request, self._count_transmissions(request, started_at))
                if self._has_serial_framing:
                    timeout_s = self._client.comm_params.timeout_connect
                    self._state.busy_until = time.monotonic() + timeout_s
                # Some pymodbus versions wrap the cancellation in another exception.
                if not isinstance(sys.exception(), asyncio.CancelledError):
                    raise asyncio.CancelledError

    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def _reset_connection(self) -> None:
        """Do nothing, because an async client discards responses between requests."""


class _SyncPymodbusClient(PymodbusClient):
    """Runs the requests of a synchronous client in a thread, where the coroutines never suspend."""

    _is_blocking = True

    def __init__(self, client: Any) -> None:
        super().__init__(client)
        # Each client gets its own thread, so that a slow device doesn't block the others.
        self._executor = ThreadPoolExecutor(1, "heliograph.pymodbus")
        self._task: asyncio.Task[Any]  # the link's task for the request that holds the lock

    async def _request(self, request: _Request) -> Any:
        task = asyncio.current_task()
        assert task is not None
        call = partial(copy_context().run, self._request_in_thread, request, task)
        future = start_blocking(call, self._executor)
        try:
            return await asyncio.shield(future)
        except asyncio.CancelledError:
            # Retrieve the result, since no caller will.
            future.add_done_callback(lambda done: done.cancelled() or done.exception())
            if request.confirmation is not None:
                await asyncio.wait([future])  # the link's message spacing starts after the write
            raise

    def _request_in_thread(self, request: _Request, task: asyncio.Task[Any]) -> Any:
        with self._state.thread_lock:
            self._task = task
            return run_without_loop(self._resynchronize_and_send(request))

    def _connect(self) -> None:
        # The method would connect too, but then send the request even if it was canceled meanwhile.
        if not self._task.cancelling() and not self._client.connect():
            raise sys.modules["pymodbus.exceptions"].ConnectionException(
                f"Failed to connect[{self._client}]"
            )

    async def _call(
        self, request: _Request, method: Callable[..., Any], arguments: Mapping[str, Any]
    ) -> Any:
        if self._task.cancelling():
            raise asyncio.CancelledError(self._describe(request))
        try:
            return method(**arguments)
        except OSError:
            self._client.close()  # otherwise, pymodbus keeps using the broken socket or port
            raise

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - nothing else runs in this thread

    def _reset_connection(self) -> None:
        # A serial client clears its input before each request. Others reconnect automatically.
        if self.about["network_transport"] != "serial":
            self._client.close()


def _build_read(device_id: int, function: int, address: int, count: int) -> _Request:
    return _Request(device_id, function, address, count, {"address": address, "count": count})


def _count_surplus_bytes(request: _Request, response: Any) -> int:
    """Return how much longer than expected a read's response is. A short one is negative."""
    function = request.function
    if function not in fc.READS:
        return 0
    values = response.bits if function in fc.BIT_READS else response.registers
    expected = response_byte_count(function, request.quantity)
    return response_byte_count(function, len(values)) - expected
