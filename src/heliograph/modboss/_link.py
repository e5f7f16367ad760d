# SPDX-License-Identifier: Apache-2.0
"""The public `Link` class: a lazily opened Modbus connection shared by one or more units.

    async with Link(Tcp("192.168.1.20")) as link:
        meter, inverter = link.unit(1), link.unit(2)
        await meter.read("holding_register", 0, 10)

Requests are sent one at a time, because most devices handle only one and a serial line allows no
more. Calls keep their order, and polls take turns with them (see `_links.scheduler`). After a
connection failure, the next request reconnects (see `_links.connection`). After a timeout, the link
prevents a late response from being matched to another request (see `_links.late_responses`). The
`_links` package holds the implementation.

Under Trio, a link runs on a background asyncio loop. Synchronous applications use `Device`.
"""

from __future__ import annotations

import asyncio
from typing import Self

from heliograph._util.public_classes import set_module
from heliograph.modboss._links.late_responses import WAIT_BEFORE_CLOSE_S
from heliograph.modboss._links.loop_thread import (
    is_asyncio_running,
    is_background_loop,
    run_from_trio,
    would_block_loop,
)
from heliograph.modboss._links.request_queue import RequestQueue, Terms
from heliograph.modboss._links.unit import Unit
from heliograph.modboss.faults import LinkClosedError

__all__ = ["Link", "Terms"]


@set_module("heliograph.modboss")
class Link(RequestQueue):
    """A Modbus connection shared by all the units behind it.

    A link can be created anywhere, but is bound to the asyncio event loop of its first request.
    It connects automatically, and `async with` closes it on exit. Use a plain `with` for a link
    that synchronous `Device`s share.

    Args:
        where: A transport, or your own client: a pymodbus client or any object that implements
            `Client`. The link neither connects nor closes your client. A pymodbus client does its
            own retries after a timeout, so heliograph does not add any. On a shared line, create
            it with `retries=0`, because each retry takes another timeout.
        message_spacing: Idle time in seconds before each request, measured from the end of the
            previous request or from connecting, for devices and adapters that need it. On an RTU
            line, the link always waits at least the inter-frame delay of 3.5 characters.
        max_timeouts: Number of consecutive timeouts after which the link reconnects, in case the
            connection is stuck. A serial port stays open.
        name: The link's name in events. Defaults to the transport's URL.
        connect_delay: Seconds between connecting and the first request. Some dongles and serial
            device servers need 1 to 5 s. If a device closes the connection because the request
            came too early, the link detects this and adds a delay automatically.
        close_after: Idle time in seconds after which the connection is closed, so that other
            clients can reach a device that accepts only one connection. 0 closes it after each
            response. None keeps it open, unless the device closes it after each response, in
            which case every request uses a new connection.
        demotion: Whether to poll a unit less often while it is unresponsive and others respond, so
            that its timeouts don't take up the line. Explicit reads and writes are always sent.
        probes: Whether the link may send additional reads to rule out a late response or an echo.
            Without them, a read after a timeout can return another request's values, and a write
            can appear to be confirmed although the device never received it.

    Raises:
        ValueError: A duration is invalid, or `max_timeouts` is less than 1.
    """

    def unit(
        self,
        device_id: int = 1,
        *,
        single_writes: bool = True,
        timeout: float | None = None,
        message_spacing: float = 0.0,
    ) -> Unit:
        """Return a handle for one device on this link.

        Args:
            device_id: The unit ID, from 0 to 255. With Modbus TCP, 0 and 255 usually address the
                server itself. On a serial line, 0 is the broadcast address, which is write-only
                and gets no response.
            single_writes: Whether to write single values with function code 5 or 6. Some devices
                don't support these; others lack 15 and 16 and must be written one value at a time.
            timeout: Response timeout for this unit in seconds. Defaults to the transport's.
            message_spacing: Idle time in seconds before each request to this unit. The larger of
                this and the link's setting applies.

        Raises:
            ValueError: The unit ID is out of range, or a duration is invalid.
        """
        return Unit(
            self,
            device_id,
            single_writes=single_writes,
            timeout=timeout,
            message_spacing=message_spacing,
        )

    # -- The connection ---------------------------------------------------------------------------

    async def connect(self) -> None:
        """Connect now, rather than with the first request.

        Raises:
            UnreachableError: The connection could not be established.
            LinkClosedError: The link has been closed.
        """
        await self._run_in_task(self._connect)

    async def disconnect(self) -> None:
        """Close the connection once the in-flight request completes. The next one reconnects."""
        await self._run_in_task(self._close_connection)

    async def close(self) -> None:
        """Close the link permanently. Queued requests raise `LinkClosedError`.

        With serial framing, this waits up to a second for outstanding responses, which the line's
        next user would otherwise mistake for responses to its own requests.
        """
        if not is_asyncio_running():
            await run_from_trio(self.close, shield=True)
            return
        loop = self._scheduler.loop
        if loop is not None and loop is not asyncio.get_running_loop() and is_background_loop(loop):
            # Synchronous devices have used the link, and only its own loop can end their loan.
            closing = asyncio.run_coroutine_threadsafe(self.close(), loop)
            await asyncio.shield(asyncio.wrap_future(closing))
            return
        await self._stop_lending()
        if self._closed:
            return
        self._closed = True
        if self._scheduler.loop is not None and self._scheduler.loop.is_closed():
            self._bind(asyncio.get_running_loop())
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        if self._client is not None and self.transport is not None:
            self._client.fail_in_flight()  # from now on, its response counts as late
        try:
            # pymodbus would otherwise wait for an unanswered write to time out.
            await self._scheduler.close(
                LinkClosedError(f"{self.name} has been closed"),
                cancels_client=self.borrowed_client is not None,
            )
            await self._await_late_responses(None, WAIT_BEFORE_CLOSE_S)
        finally:
            await self._close_connection()

    def __enter__(self) -> Self:
        if would_block_loop():
            raise TypeError("`with Link(...)` would block the running event loop; use `async with`")
        return self

    def __exit__(self, *exc: object) -> None:
        self.run_blocking(self.close())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()
