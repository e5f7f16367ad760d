# SPDX-License-Identifier: Apache-2.0
"""How a port or a socket is opened for each transport, and why it could not be."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import ssl
import sys
from typing import TYPE_CHECKING, Any

from heliograph._util.forks.sockets import keep_from_children, of_transport
from heliograph._util.hosts import why_refused
from heliograph._util.name_lookup import addresses
from heliograph.modboss.faults import UnreachableError
from heliograph.modboss.transports import Serial, Tls, Udp

if TYPE_CHECKING:
    from collections.abc import Callable

    from heliograph.modboss.transports import RtuOverTcp, Tcp, Transport


async def open_serial(
    protocol: Callable[[], asyncio.BaseProtocol],
    port: str,
    baudrate: int,
    *,
    bytesize: int = 8,
    parity: str = "N",
    stopbits: float = 1,
) -> asyncio.BaseTransport:
    """Open a serial port, by what pymodbus has for that."""
    try:
        from pymodbus.transport.serialtransport import create_serial_connection
    except ImportError as missing:
        text = 'serial lines need pymodbus: pip install "heliograph[modbus]"'
        raise ModuleNotFoundError(text, name="pymodbus") from missing
    loop = asyncio.get_running_loop()
    made = await create_serial_connection(
        loop, protocol, port, baudrate, bytesize, parity, stopbits, timeout=0
    )
    return made[0]


async def opened(protocol: Any, where: Transport, patience: float) -> asyncio.BaseTransport:
    """Connect, within so many seconds."""
    try:
        async with asyncio.timeout(patience):
            return await _connected(protocol, where)
    except TimeoutError:
        raise UnreachableError(f"{where}: no connection within {patience:g} s") from None
    except ImportError:
        raise
    except ssl.SSLCertVerificationError as exc:
        why = why_refused(exc)
        advice = f"; {why}: renew it, or give Tls a context= without that check" if why else ""
        raise UnreachableError(f"{where}: no connection: {exc}{advice}") from exc
    except Exception as exc:
        # What a serial port does not support is a termios.error or ValueError.
        if not isinstance(exc, OSError) and not isinstance(where, Serial):
            raise
        raise UnreachableError(f"{where}: no connection: {_why(exc, where)}") from exc


def _why(error: Exception, where: Transport) -> str:
    """Give the reason in words. What asyncio and pyserial say repeats the number and the place."""
    if isinstance(error, OSError) and not isinstance(error, ssl.SSLError):
        refused = isinstance(error, ConnectionError) or isinstance(where, Serial)
        if error.errno == errno.EAGAIN and isinstance(where, Serial):  # it is locked
            return "another program uses the port, such as a gateway"
        if error.errno and refused and sys.platform != "win32":  # whose numbers have other texts
            return os.strerror(error.errno)
        return error.strerror or str(error) or type(error).__name__
    return str(error) or type(error).__name__


async def _connected(protocol: Any, where: Transport) -> asyncio.BaseTransport:
    loop = asyncio.get_running_loop()
    made: asyncio.BaseTransport
    if isinstance(where, Serial):
        made = await open_serial(
            lambda: protocol,
            where.port,
            where.baudrate,
            bytesize=where.bytesize,
            parity=where.parity,
            stopbits=where.stopbits,
        )
    elif isinstance(where, Udp):
        [(*_, found), *_] = await addresses(*where.address, socket.SOCK_DGRAM)
        made, _ = await loop.create_datagram_endpoint(lambda: protocol, remote_addr=found[:2])
    else:
        secured: dict[str, Any] = {}
        if isinstance(where, Tls):
            secured["ssl"] = await asyncio.to_thread(where.ssl_context)
            secured["server_hostname"] = where.server_hostname or where.host
        made = await _first(protocol, where, secured)
    keep_from_children(protocol, _file_numbers)  # uvloop's own objects take no weak references
    return made


async def _first(
    protocol: Any, where: Tcp | Tls | RtuOverTcp, secured: dict[str, Any]
) -> asyncio.Transport:
    """Connect to the first address of a host that answers."""
    loop, failure = asyncio.get_running_loop(), OSError(f"{where.host} has no address")
    for *_, found in await addresses(where.host, where.port):
        try:
            made, _ = await loop.create_connection(
                lambda: protocol, *found[:2], local_addr=where.source, **secured
            )
        except ssl.SSLError:
            raise
        except OSError as error:
            failure = error
        else:
            return made
    raise failure


def _file_numbers(protocol: Any) -> list[int]:
    transport = protocol.transport
    if transport is None:
        return []
    port = getattr(transport, "sync_serial", None)
    return of_transport(transport) if port is None else [port.fileno()] if port.is_open else []
