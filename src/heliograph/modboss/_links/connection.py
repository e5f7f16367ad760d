# SPDX-License-Identifier: Apache-2.0
"""Connection management for a link: lazy connect, reconnect and disconnect.

`ConnectionQuirks` detects the requirements that show in how a device closes connections. Whether a
device must be released for other clients cannot be detected, so that is the `close_after` option.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Any, Final

from heliograph._util.background import background_context
from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.client_interface import FUNCTIONS, Client, End, PymodbusClientLike
from heliograph.modboss._links.connection_quirks import ConnectionQuirks
from heliograph.modboss._links.demotion import SilentUnits
from heliograph.modboss._links.late_responses import LateResponses
from heliograph.modboss._links.modbus_client import ModbusClient
from heliograph.modboss._links.pymodbus_client import PymodbusClient, adapt_client
from heliograph.modboss._links.request_reporter import RequestReporter
from heliograph.modboss._links.restarts import Restart
from heliograph.modboss._links.scheduler import IDLE, Scheduler
from heliograph.modboss._transports import RtuOverTcp, Serial, Tcp, Tls, Transport, Udp
from heliograph.modboss.errors import DeviceError, shown
from heliograph.modboss.events import (
    LINK_CONNECTED,
    LINK_DISCONNECTED,
    LINK_RECONNECTING,
    LINK_UNREACHABLE,
)
from heliograph.modboss.faults import (
    CorruptReplyError,
    DesyncError,
    GatewayTargetError,
    LinkError,
    LinkLostError,
    ReplyTimeoutError,
    UnreachableError,
)

_CLIENT_METHODS: Final = tuple(
    [name for function, name in FUNCTIONS.items() if function < fc.MASK_WRITE_REGISTER]
)
# Errors after which the time spent waiting is added to `unanswered_s`.
_UNANSWERED: Final = (ReplyTimeoutError, CorruptReplyError, DesyncError, GatewayTargetError)
# Default number of consecutive timeouts after which the link reconnects.
DEFAULT_MAX_TIMEOUTS: Final = 3


def check_seconds(name: str, value: Any) -> float:
    """Validate a duration in seconds, which must be non-negative and less than an hour."""
    if isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value < 3600:
        return float(value)
    raise ValueError(
        f"{name} is {shown(value)}; it must be a number of seconds from 0 to less than 3600"
    )


def _check_client(where: object) -> None:
    """Raise `TypeError` for an object that cannot send requests, such as a URL string."""
    # A partial client is allowed, for example for a device that only has coils.
    if not any(callable(getattr(where, name, None)) for name in _CLIENT_METHODS):
        label = "a string" if isinstance(where, str) else shown(where)  # a URL may have a password
        raise TypeError(
            f"{label} is neither a transport, such as Tcp(host) or transport_from_url(text),"
            f" nor a client: it has none of {', '.join(_CLIENT_METHODS)}"
        )


class LinkConnection:
    """The connection-handling base class of `Link`, which documents the arguments."""

    def __init__(
        self,
        where: Transport | Client | PymodbusClientLike,
        max_timeouts: int,
        name: str | None,
        connect_delay: float,
        close_after: float | None,
    ) -> None:
        self._client: Any
        self._silent_units = SilentUnits()
        self.borrowed_client: PymodbusClient | None = None
        """The adapter for the application's pymodbus client, if the link was given one."""
        self.transport: Transport | None
        """The transport, or None if the link was given a client."""
        if isinstance(where, Tcp | Tls | Udp | RtuOverTcp | Serial):
            self.transport = where
            self._client = None
            host, port = where.address
            self.about: Mapping[str, Any] = {
                "server_address": host,
                **({} if port is None else {"server_port": port}),
                "network_transport": where.network,
            }
            self._max_timeouts = None if isinstance(where, Serial) else max_timeouts
            self.name: str = str(where) if name is None else name
            """The link's name in events."""
        else:
            client = adapt_client(where)
            _check_client(client)
            self.transport = None
            self._client = client
            if isinstance(client, PymodbusClient):
                self.borrowed_client = client
                self._silent_units = client.silent_units
                self.name = client.name if name is None else name
                self.about = client.about
            else:
                self.name = type(where).__name__ if name is None else name
                self.about = {"server_address": self.name, "network_transport": "tcp"}
            self._max_timeouts = None
        self.unanswered_s: float = 0.0
        """Total seconds that requests over the transport waited without a valid response."""
        self._scheduler = self._create_scheduler(None)
        self._free_since = 0.0  # the `time.monotonic()` at which the last request completed
        self._idle_timer: asyncio.TimerHandle | None = None
        self._late = LateResponses()
        self._reporter = RequestReporter(self.about, self._late)
        self._closed = False
        self._consecutive_timeouts = 0
        self._connect_attempts = 0  # since the last successful connect
        self._was_connected = False
        self._connected_at = 0
        self._last_end: End | None = None  # "closed" for any disconnect that wasn't a failure
        self._quirks = ConnectionQuirks()
        self._echoes: bool | None = None  # carried over between single-request connections
        self._stray_responses = 0  # carried over with `_echoes`
        # A connection outlives the request that opened it, so the callbacks that report its end
        # must not inherit that request's span and bound fields.
        self._background_context = background_context()
        self.connect_delay = connect_delay
        self.close_after = close_after

    # -- Options ----------------------------------------------------------------------------------

    @property
    def connect_delay(self) -> float:
        """Seconds between connecting and the first request."""
        return self._connect_delay

    @connect_delay.setter
    def connect_delay(self, seconds: float) -> None:
        self._connect_delay = check_seconds("connect_delay", seconds)

    @property
    def close_after(self) -> float | None:
        """Idle seconds after which the connection is closed, or None to keep it open."""
        return self._close_after

    @close_after.setter
    def close_after(self, seconds: float | None) -> None:
        self._close_after = None if seconds is None else check_seconds("close_after", seconds)

    @property
    def connected(self) -> bool:
        """Whether the link is connected. Always true if it was given a client."""
        return self._client is not None

    @property
    def connected_at(self) -> int:
        """The `time.monotonic_ns()` of the latest connect, or 0 if there has been none."""
        return self._connected_at

    def detect_restart(self, device_id: int, since_ns: int) -> Restart:
        """Return whether a unit's outages suggest a restart after a `time.monotonic_ns()`."""
        return self._silent_units.restarts.detect(device_id, since_ns)

    @property
    def _connects_per_request(self) -> bool:
        """Whether every request uses a new connection."""
        return self.transport is not None and (
            self._close_after == 0 or self._quirks.closes_after_response
        )

    # -- Connecting -------------------------------------------------------------------------------

    def _create_scheduler(self, loop: asyncio.AbstractEventLoop | None) -> Scheduler:
        if self.transport is None:
            # A reference cycle would keep the thread of a discarded pymodbus adapter alive.
            return Scheduler(loop, lambda: None, delegates=True)
        return Scheduler(loop, self._on_idle, delegates=False)

    def _bind(self, loop: asyncio.AbstractEventLoop) -> None:
        """Bind the link to an event loop, discarding any state from a closed loop."""
        if self._scheduler.loop is not None and not self._scheduler.loop.is_closed():
            raise RuntimeError(
                f"{self.name} is used in another event loop; create a Device or Link for each "
                "loop and each process, such as a forked worker"
            )
        self._scheduler = self._create_scheduler(loop)
        self._idle_timer = None
        if self._client is not None and self.transport is not None:
            self._client.discard()
            self._on_disconnected("closed")

    async def _connect(self) -> None:
        if self._client is None:
            await self._open_connection()
        self._free_since = time.monotonic()

    async def _open_connection(
        self, timeout_s: float | None = None, spacing: float = 0.0, *, reads: bool = False
    ) -> ModbusClient:
        """Open a connection, as a step of the link's current job.

        Args:
            timeout_s: The connect timeout, used if it exceeds the transport's.
            spacing: Minimum delay before the first request, in seconds.
            reads: Whether the first request is a read, which is safe to retry.
        """
        assert self.transport is not None, "a link without a transport always has a client"
        self._connect_attempts += 1
        if LINK_RECONNECTING.handlers and (self._was_connected or self._connect_attempts > 1):
            LINK_RECONNECTING.execute({"tries": self._connect_attempts}, self._event_metadata())
        started_ns = time.monotonic_ns()
        client = ModbusClient(
            self.transport, self._on_connection_lost, self._late, self._on_surplus
        )
        client.timeout = max(self.transport.timeout, timeout_s or 0.0)
        if self._echoes is not None:
            client.echo.echoes = self._echoes
        client.echo.stray_responses = self._stray_responses
        try:
            await client.open()
            connected_at = time.monotonic_ns()
            delay = max(self._connect_delay, spacing, self._quirks.next_connect_delay(reads=reads))
            if delay:
                await client.wait_connected(delay)
        except UnreachableError as fault:
            client.abort()
            if LINK_UNREACHABLE.handlers:
                LINK_UNREACHABLE.execute(
                    {
                        "connect_time": time.monotonic_ns() - started_ns,
                        "tries": self._connect_attempts,
                    },
                    self._event_metadata(failure=fault),
                )
            # The queued requests were waiting for this connection too.
            self._fail_queued(fault)
            raise
        except BaseException:
            client.abort()
            raise
        self._client = client
        self._connected_at = connected_at
        self._was_connected = True
        self._consecutive_timeouts = 0
        attempts = self._connect_attempts
        self._connect_attempts = 0
        self._silent_units.restarts.record_connect(connected_at, self._last_end, attempts)
        if LINK_CONNECTED.handlers:
            LINK_CONNECTED.execute(
                {"connect_time": connected_at - started_ns, "tries": attempts},
                self._event_metadata(),
            )
        return client

    def _fail_queued(self, fault: LinkError) -> None:
        """Fail the queued requests after a failed connect. Subclasses may extend this."""
        self._scheduler.fail_queued(fault)

    # -- Idle connections -------------------------------------------------------------------------

    def _on_idle(self) -> None:
        """Close the connection now or later, if the device or `close_after` calls for it."""
        if self._client is not None and not self._closed:
            if self._connects_per_request and self._client.requests:
                self._close_idle_connection()
            elif self._close_after is not None and self._idle_timer is None:
                self._idle_timer = asyncio.get_running_loop().call_later(
                    self._close_after, self._close_if_idle, context=self._background_context.copy()
                )

    def _close_if_idle(self) -> None:
        """Close the connection if it has been idle for long enough."""
        self._idle_timer = None
        is_busy = self._scheduler.state is not IDLE
        if is_busy or self._client is None or self._close_after is None:
            return
        # A timer can fire early by up to the loop's clock resolution.
        remaining_s = self._free_since + self._close_after - time.monotonic()
        if remaining_s > 0.001:
            self._idle_timer = asyncio.get_running_loop().call_later(
                remaining_s, self._close_if_idle
            )
        else:
            self._close_idle_connection()

    def _close_idle_connection(self) -> None:
        """Close the connection so that other clients can reach the device."""
        client = self._client
        self._on_disconnected("closed")
        client.close()

    # -- Disconnecting ----------------------------------------------------------------------------

    async def _close_connection(self) -> None:
        """Close the connection, unless it belongs to the application's client."""
        client = self._client
        if client is not None and self.transport is not None:
            self._on_disconnected("closed")
            await client.end()

    async def _await_late_responses(self, device_id: int | None, seconds: float) -> None:
        """With serial framing, wait briefly for the late responses of one unit, or all if None."""
        late = self._late
        transport = self.transport
        if not late or transport is None or transport.framing == "mbap":
            return
        end = late.since + min(seconds, transport.timeout)
        # Wait even if disconnected, because the response would reach the next connection.
        while time.monotonic() < end:
            is_outstanding = bool(late) if device_id is None else device_id in late
            if not is_outstanding:
                return
            await asyncio.sleep(0.01)

    def _handle_error(self, client: ModbusClient | None, exc: BaseException, function: int) -> bool:
        """Drop the connection if the error calls for it, and return whether to retry immediately.

        A retry helps if the link has just detected that the device closes the connection after
        every response, that it needs a delay after connecting, or that a read needs an echo probe.
        """
        if isinstance(exc, _UNANSWERED) and client is not None and self.transport is not None:
            self.unanswered_s += client.idle
        if isinstance(exc, DeviceError) and not isinstance(exc, LinkError):
            self._consecutive_timeouts = 0
        elif client is None or self.transport is None:
            pass
        elif isinstance(exc, LinkLostError):
            explained = self._quirks.explains_disconnect
            return (function in fc.READS or not exc.doubt) and explained and not self._closed
        elif isinstance(exc, CorruptReplyError) and client.may_have_skipped_response:
            return not self._closed
        elif self._max_timeouts is None:
            pass
        elif isinstance(exc, CorruptReplyError | DesyncError):
            self._drop_connection(client, "corrupt")
        elif isinstance(exc, ReplyTimeoutError):
            self._consecutive_timeouts += 1
            if self._consecutive_timeouts >= self._max_timeouts:
                self._drop_connection(client, "silence")
        return False

    def _drop_connection(self, client: ModbusClient, end: End) -> None:
        """Abort a connection that is no longer usable."""
        if client is self._client:
            self._on_disconnected(end)
        client.abort()

    def _on_connection_lost(self, client: ModbusClient, end: End) -> None:
        """Handle a connection that the device closed, and update the detected quirks."""
        if client is not self._client:
            return
        self._quirks.closed_by_device(client.requests, client.responses, client.idle)
        self._background_context.copy().run(self._on_disconnected, end)

    def _on_surplus(self, unit_id: int) -> None:
        self._background_context.copy().run(self._reporter.report_surplus, self.name, unit_id)

    def _on_disconnected(self, end: End) -> None:
        self._quirks.ended(self._client.responses, unused=not self._client.requests)
        # Some devices reset idle connections instead of closing them, which is not an outage.
        cause: End = "ended" if self._client.was_reset_while_idle else end
        self._last_end = "closed" if self._quirks.closes_after_response else cause
        # The next connection may reach a different adapter, so echo detection starts over, unless
        # the device or `close_after=0` closes every connection anyway.
        same_adapter = self._quirks.may_close_after_response or self._close_after == 0
        self._echoes = self._client.echo.echoes if same_adapter else None
        self._stray_responses = self._client.echo.stray_responses if same_adapter else 0
        self._client = None
        if LINK_DISCONNECTED.handlers:
            LINK_DISCONNECTED.execute(
                {"connected_time": time.monotonic_ns() - self._connected_at},
                self._event_metadata(end=end),
            )

    def _event_metadata(self, **extra: Any) -> Any:
        return {"link": self.name, **self.about, **extra}
