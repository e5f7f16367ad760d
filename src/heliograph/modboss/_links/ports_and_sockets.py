# SPDX-License-Identifier: Apache-2.0
"""Opens the socket or serial port for a transport, and explains connection failures."""

from __future__ import annotations

import asyncio
import errno
import os
import select
import socket
import ssl
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from heliograph._util.forks.sockets import close_in_children, transport_descriptors
from heliograph._util.hosts import explain_strict_verification
from heliograph._util.import_errors import manual_hint
from heliograph._util.name_lookup import addresses
from heliograph.modboss._links.blocking_calls import start_blocking
from heliograph.modboss._transports import RtuOverTcp, Serial, Tcp, Tls, Transport, Udp
from heliograph.modboss.faults import UnreachableError

# The pyserial URLs that an event loop cannot watch. On Windows, pymodbus polls the port instead.
_UNSELECTABLE_URLS: Final = ("rfc2217://", "loop://", "cp2110://")


async def open_serial(
    protocol: Callable[[], asyncio.BaseProtocol],
    port: str,
    baudrate: int,
    *,
    bytesize: int = 8,
    parity: str = "N",
    stopbits: float = 1,
) -> asyncio.BaseTransport:
    """Open a serial port using pymodbus's asyncio serial transport."""
    try:
        from pymodbus.transport.serialtransport import create_serial_connection  # noqa: PLC0415 - an optional package
    except ImportError as missing:
        text = f"serial lines need pymodbus: {manual_hint('modbus')}"
        raise ModuleNotFoundError(text, name="pymodbus") from missing
    if port.lower().startswith(_UNSELECTABLE_URLS) and sys.platform != "win32":
        raise OSError(f"{port} has no file descriptor; use a device path or rtu+tcp://")
    loop = asyncio.get_running_loop()
    transport: Any
    transport, _ = await create_serial_connection(
        loop, protocol, port, baudrate, bytesize, parity, stopbits, timeout=0
    )
    try:
        # pymodbus sets the transport up in two consecutive callbacks, which fail if it is closed.
        for _ in range(2):
            await asyncio.sleep(0)
        _check_descriptors(transport.sync_serial)
    except asyncio.CancelledError, OSError:
        transport.close()
        raise
    opened: asyncio.BaseTransport = transport
    return opened


def _check_descriptors(port: Any) -> None:
    """Reject a port that pyserial's `select` can't watch, because pymodbus would retry forever."""
    if port is None or sys.platform == "win32":  # already closed again, or polled
        return
    try:
        select.select([port, getattr(port, "pipe_abort_read_r", port)], [], [], 0)
    except ValueError:
        raise OSError(
            "pyserial can't read a port in a process with more than about 1,020 open files; "
            "use a separate process or gateway for the serial line"
        ) from None


def release_without_loop(transport: Any, where: Transport) -> None:
    """Unlock the serial port or disconnect the socket of a transport whose loop is closed."""
    if isinstance(where, Serial):
        transport.close()
        return
    # Closing a socket transport needs its loop, so the garbage collector closes the descriptor.
    connection = transport.get_extra_info("socket")
    if connection is not None:
        with suppress(OSError, TypeError):  # uvloop's sockets raise TypeError
            connection.shutdown(socket.SHUT_RDWR)


async def open_connection(
    protocol: Any, where: Transport, timeout_s: float
) -> asyncio.BaseTransport:
    """Connect within `timeout_s` seconds, or raise `UnreachableError`."""
    try:
        async with asyncio.timeout(timeout_s):
            return await _connect(protocol, where)
    except TimeoutError:
        raise UnreachableError(f"{where}: no connection within {timeout_s:g} s") from None
    except ImportError:
        raise
    except ssl.SSLCertVerificationError as exc:
        explanation = explain_strict_verification(exc)
        advice = (
            f"; {explanation}: renew it, or give Tls a context= without that check"
            if explanation
            else ""
        )
        raise UnreachableError(f"{where}: no connection: {exc}{advice}") from exc
    except Exception as exc:
        # Unsupported serial port settings raise termios.error or ValueError.
        if not isinstance(exc, OSError) and not isinstance(where, Serial):
            raise
        raise UnreachableError(f"{where}: no connection: {_describe_error(exc, where)}") from exc


def _describe_error(error: Exception, where: Transport) -> str:
    """Describe a connect error without the errno and address that asyncio and pyserial add."""
    if isinstance(error, ConnectionRefusedError):
        return "Connection refused"  # on every platform, so that users can search for it
    if isinstance(error, OSError) and not isinstance(error, ssl.SSLError):
        refused = isinstance(error, ConnectionError) or isinstance(where, Serial)
        if error.errno == errno.EAGAIN and isinstance(where, Serial):  # the port is locked
            return (
                "another process is using the port, such as a gateway, or this process already "
                "has it open; devices on one port must share a Link"
            )
        if error.errno and refused and sys.platform != "win32":  # Windows has its own error codes
            return os.strerror(error.errno)
        return error.strerror or str(error) or type(error).__name__
    return str(error) or type(error).__name__


async def _connect(protocol: Any, where: Transport) -> asyncio.BaseTransport:
    loop = asyncio.get_running_loop()
    connection: asyncio.BaseTransport
    if isinstance(where, Serial):
        connection = await open_serial(
            lambda: protocol,
            where.port,
            where.baudrate,
            bytesize=where.bytesize,
            parity=where.parity,
            stopbits=where.stopbits,
        )
    elif isinstance(where, Udp):
        [(*_, address), *_] = await addresses(*where.address, socket.SOCK_DGRAM)
        connection, _ = await loop.create_datagram_endpoint(
            lambda: protocol, remote_addr=_host_and_port(address)
        )
    else:
        tls_options: dict[str, Any] = {}
        if isinstance(where, Tls):
            tls_options["ssl"] = await start_blocking(where.ssl_context)
            tls_options["server_hostname"] = where.server_hostname or where.host
        connection = await _connect_tcp(protocol, where, tls_options)
    # Register the protocol, because uvloop's transports don't support weak references.
    close_in_children(protocol, _file_descriptors)
    return connection


async def _connect_tcp(
    protocol: Any, where: Tcp | Tls | RtuOverTcp, tls_options: dict[str, Any]
) -> asyncio.Transport:
    """Try each of the host's addresses in turn, and return the first connection."""
    loop = asyncio.get_running_loop()
    failure = OSError(f"{where.host} has no address")
    for *_, address in await addresses(where.host, where.port):
        try:
            connection, _ = await loop.create_connection(
                lambda: protocol, *_host_and_port(address), local_addr=where.source, **tls_options
            )
        except ssl.SSLError:
            raise
        except OSError as error:
            failure = error
        else:
            return connection
    raise failure


def _host_and_port(address: tuple[Any, ...]) -> tuple[str, int]:
    """Return a socket address as asyncio takes it. A link-local IPv6 host needs its zone."""
    host, port = address[:2]
    zone = address[3] if len(address) > 2 else 0
    return f"{host}%{zone}" if zone else host, port


def _file_descriptors(protocol: Any) -> list[int]:
    transport = protocol.transport
    if transport is None:
        return []
    port = getattr(transport, "sync_serial", None)
    if port is None:
        return transport_descriptors(transport)
    return [port.fileno()] if port.is_open else []
