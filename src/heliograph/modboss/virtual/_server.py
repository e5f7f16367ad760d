# SPDX-License-Identifier: Apache-2.0
"""A Modbus server for virtual devices that runs on an event loop or in a background thread."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import threading
from collections.abc import Collection, Container
from typing import Any, Final, Literal, Self, TypeAlias

from heliograph._util.greenlet_loop import new_event_loop
from heliograph._util.public_classes import set_module
from heliograph.modboss._object_types import ObjectType
from heliograph.modboss._transports import Framing, RtuOverTcp, Serial, Tcp, Tls, Transport, Udp
from heliograph.modboss.virtual import _server_connections as server_connections
from heliograph.modboss.virtual._injected_faults import FaultPlan, InjectedFault, Rule
from heliograph.modboss.virtual._serial_line import NullModem
from heliograph.modboss.virtual._virtual_device import VirtualDevice

Over: TypeAlias = Literal["tcp", "tls", "udp", "rtu+tcp", "ascii+tcp", "rtu", "ascii"]
"""The supported transports, named by their URL schemes."""

_TRANSPORTS: Final[dict[Over, tuple[str, Framing]]] = {
    "tcp": ("tcp", "mbap"),
    "tls": ("tcp", "mbap"),
    "udp": ("udp", "mbap"),
    "rtu+tcp": ("tcp", "rtu"),
    "ascii+tcp": ("tcp", "ascii"),
    "rtu": ("serial", "rtu"),
    "ascii": ("serial", "ascii"),
}


@set_module("heliograph.modboss.virtual")
class VirtualServer:
    """Serves one or more virtual devices, each under its own unit ID, over one transport.

    `async with` serves on the running event loop, and `with` serves in a background thread. A
    stopped server can be restarted on the same port with the same devices. By default, it listens
    on a free port on localhost.

        with VirtualServer(VirtualDevice(Thermostat)) as server:
            device = Device(Thermostat, server.transport)
    """

    def __init__(
        self,
        *devices: VirtualDevice,
        over: Over = "tcp",
        host: str = "127.0.0.1",
        port: int = 0,
        context: ssl.SSLContext | None = None,
        line: str | None = None,
        baudrate: int = 19200,
        events: bool = False,
    ) -> None:
        """Configure the server without starting it.

        Args:
            devices: One or more devices with distinct unit IDs.
            over: The transport.
            host: The address to listen on.
            port: The port to listen on, or 0 for a free port.
            context: The TLS context, with the server's certificate and trusted CAs.
            line: The path of the serial port to serve on. If None, a virtual line is created, and
                `transport` refers to its other end.
            baudrate: The baud rate of the serial line.
            events: Whether to emit a `modboss.serve` span per request. It is off by default so that
                tests only see their own application's events.

        Raises:
            ValueError: There are no devices, a unit ID is duplicated, the transport is unknown, or
                `context` or `line` doesn't match the transport.
        """
        if not devices:
            raise ValueError("VirtualServer: no devices; pass at least one")
        units = [device.unit for device in devices]
        if len(set(units)) < len(units):
            raise ValueError(
                f"VirtualServer: units {units} contain duplicates; unit IDs must be unique"
            )
        if over not in _TRANSPORTS:
            raise ValueError(
                f"VirtualServer: over={over!r} is invalid; expected one of {', '.join(_TRANSPORTS)}"
            )
        if (over == "tls") != (context is not None):
            raise ValueError(
                "VirtualServer: over='tls' requires context=; other transports reject it"
            )
        if line is not None and _TRANSPORTS[over][0] != "serial":
            raise ValueError(f"VirtualServer: a line is for 'rtu' and 'ascii', not for {over!r}")
        self.devices = devices
        """The devices being served."""
        self.faults: FaultPlan = FaultPlan()
        """Fault injection rules for all devices. They take precedence over a device's own rules."""
        self._over: Over = over
        self._host = host
        self._port = port
        self._context = context
        self._path = line
        self._baudrate = baudrate
        self._events = events
        self._line: NullModem | None = None
        self._server: Any = None
        self._state: Any = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None

    def __repr__(self) -> str:
        units = ", ".join(str(device.unit) for device in self.devices)
        return f"<VirtualServer {self._over}, units {units}>"

    @property
    def device(self) -> VirtualDevice:
        """The server's only device.

        Raises:
            RuntimeError: The server has several devices.
        """
        device, *others = self.devices
        if others:
            raise RuntimeError(f"{self!r} has several devices; use `devices`")
        return device

    # -- Address ----------------------------------------------------------------------------------

    @property
    def serving(self) -> bool:
        """Whether the server is running."""
        return self._server is not None

    @property
    def port(self) -> int:
        """The port that the server listens on.

        Raises:
            RuntimeError: The server was never started, or it serves a serial line.
        """
        if not self._port:
            raise RuntimeError(f"{self!r} has no port; start it, over a network")
        return self._port

    @property
    def transport(self) -> Transport:
        """The transport for clients. For TLS, add certificates.

        Raises:
            RuntimeError: The server was never started.
        """
        network, framing = _TRANSPORTS[self._over]
        if network == "serial":
            path = self._path if self._line is None else self._line.client_path
            if path is None:
                raise RuntimeError(f"{self!r} has no line; start it")
            return Serial(path, framing=_serial_framing(framing), baudrate=self._baudrate)
        if self._over == "udp":
            return Udp(self._host, self.port)
        if self._over == "tls":
            return Tls(self._host, self.port)
        if framing == "mbap":
            return Tcp(self._host, self.port)
        return RtuOverTcp(self._host, self.port, framing=_serial_framing(framing))

    @property
    def url(self) -> str:
        """The server's URL, in the format that `heliograph modbus` accepts."""
        return str(self.transport)

    # -- Faults -----------------------------------------------------------------------------------

    def inject(
        self,
        *faults: InjectedFault,
        object_type: ObjectType | None = None,
        addresses: int | range | Collection[int] | None = None,
        count: int | Container[int] | None = None,
        only: Literal["read", "write"] | None = None,
        calls: int | Container[int] | None = None,
        times: int | None = None,
        partial: bool = False,
    ) -> Rule:
        """Inject faults for all devices, like `VirtualDevice.inject` but without `names`.

        `calls` counts requests across all devices.
        """
        return self.faults.inject(
            *faults,
            object_type=object_type,
            addresses=addresses,
            count=count,
            only=only,
            calls=calls,
            times=times,
            partial=partial,
        )

    def drop_connections(self) -> None:
        """Reset all open connections, from any thread. UDP and serial lines have none."""
        loop = self._loop
        state = self._state
        if loop is None or state is None:
            return
        try:
            running = asyncio.get_running_loop()
        except RuntimeError:
            running = None
        if running is loop:
            state.drop()
        else:
            done = threading.Event()

            def drop() -> None:
                state.drop()
                done.set()

            loop.call_soon_threadsafe(drop)
            done.wait()

    # -- On an event loop -------------------------------------------------------------------------

    async def start(self) -> None:
        """Start serving on the running event loop.

        Raises:
            OSError: The server cannot listen on the address.
            ModuleNotFoundError: The package needed to open serial lines is not installed.
            RuntimeError: The server is already running.
        """
        if self._server is not None:
            raise RuntimeError(f"{self!r} is already running")
        network, framing = _TRANSPORTS[self._over]
        units = {device.unit: device for device in self.devices}
        state = server_connections.ServerState(units, self.faults, network, framing)
        path = self._path
        if network == "serial" and path is None:
            self._line = NullModem()
            self._line.forward_on(asyncio.get_running_loop())
            path = self._line.device_path
        for device in self.devices:
            device.restart()
        try:
            self._server = await server_connections.start(
                state,
                network=network,
                address=(self._host, self._port),
                context=self._context,
                line={"port": path, "baudrate": self._baudrate},
            )
        except BaseException:
            self._close_line()
            raise
        self._state = state
        self._loop = asyncio.get_running_loop()
        if network != "serial":
            listening = self._server
            sock = listening.get_extra_info("socket") if network == "udp" else listening.sockets[0]
            self._port = sock.getsockname()[1]
        if self._events:
            port = {} if network == "serial" else {"server_port": self._port}
            address = path or self._host
            state.event_metadata = {"server_address": address, **port, "network_transport": network}

    async def stop(self) -> None:
        """Stop the server and close all of its connections."""
        listening = self._server
        state = self._state
        if listening is None:
            return
        self._server = self._state = self._loop = None
        state.is_stopped = True
        if streams := hasattr(listening, "sockets"):
            # Stop accepting first, because asyncio may leak a connection that is being accepted.
            with contextlib.suppress(NotImplementedError):  # Windows' loop has no remove_reader
                for sock in listening.sockets:
                    asyncio.get_running_loop().remove_reader(sock)
            await _yield_to_loop()
        close_tasks = [asyncio.create_task(connection.close()) for connection in state.handlers]
        listening.close()
        await asyncio.gather(*close_tasks)
        if streams:
            await listening.wait_closed()
        await _yield_to_loop()
        self._close_line()

    def _close_line(self) -> None:
        if self._line is not None:
            self._line.close()
            self._line = None

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    # -- In a thread ------------------------------------------------------------------------------

    def start_thread(self) -> None:
        """Start serving in a background thread. Raises the same exceptions as `start`."""
        if self._server is not None:
            raise RuntimeError(f"{self!r} is already running")
        startup_result: list[BaseException | None] = []
        started = threading.Event()
        stopping = asyncio.Event()

        async def serve() -> None:
            try:
                await self.start()
            except BaseException as error:
                startup_result.append(error)
                started.set()
                raise
            startup_result.append(None)
            started.set()
            await stopping.wait()
            await self.stop()

        def run() -> None:
            try:
                asyncio.run(serve(), loop_factory=new_event_loop)
            except BaseException:
                if startup_result and startup_result[0] is not None:
                    return  # `start_thread` re-raises the error in the calling thread
                raise

        thread = threading.Thread(target=run, name="modbus-virtual-server", daemon=True)
        thread.start()
        started.wait()
        if startup_result[0] is not None:
            thread.join()
            raise startup_result[0]
        self._thread = thread
        self._stopping = stopping

    def stop_thread(self) -> None:
        """Stop the server and its thread."""
        thread = self._thread
        loop = self._loop
        if thread is None:
            return
        self._thread = None
        if loop is not None:
            loop.call_soon_threadsafe(self._stopping.set)
        thread.join()

    def __enter__(self) -> Self:
        self.start_thread()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_thread()


async def _yield_to_loop() -> None:
    """Let pending connection setup and teardown finish. Each takes up to three loop iterations."""
    for _ in range(5):
        await asyncio.sleep(0)


def _serial_framing(framing: Framing) -> Literal["rtu", "ascii"]:
    assert framing != "mbap"  # serial lines never use MBAP framing
    return framing
