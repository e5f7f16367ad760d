# SPDX-License-Identifier: Apache-2.0
"""A Modbus device with scripted responses, on any transport and on virtual or real time.

    @virtual_time
    async def test_busy_device_is_retried() -> None:
        async with (
            scripted_server(Refuse(6), [42], over="rtu") as server,
            AsyncDevice(Meter, server.transport) as meter,
        ):
            assert await meter.read("power") == 42
        assert len(server.device.requests) == 2

These are subclasses of `VirtualDevice` and `VirtualServer`, so `inject`, `url`, `stop` and `start`
work as usual. For a synchronous client or another process, serve from a thread by using `with`.
"""

from __future__ import annotations

import atexit
import functools
import shutil
import ssl
import tempfile
from collections import deque
from collections.abc import Coroutine, Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias, TypeVar, get_args
from unittest.mock import patch

from heliograph.modboss import Schema, Tls, Transport
from heliograph.modboss.virtual import InjectedFault, VirtualDevice, VirtualServer
from heliograph.modboss.virtual._request_log import FUNCTIONS
from heliograph.modboss.virtual._server import Over
from heliograph.modboss.virtual._virtual_device import Admission
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.virtual_time import run_in_virtual_time

T = TypeVar("T")

TRANSPORTS: tuple[Over, ...] = get_args(Over)
"""Every value of `over=`, for parametrizing a test."""

TLS_HOSTNAME = "plc.example"

ResponsePart: TypeAlias = InjectedFault | list[int] | Mapping[str, Any]
Response: TypeAlias = ResponsePart | tuple[ResponsePart, ...] | None
"""How to respond to one request. Values remain stored for the requests that follow.

- `None`: normally.
- A fault: `Delay(2)`, `Silence()`, `Refuse(6)`, `Corrupt()`, `Garbage()`, `Close()` and so on.
- A list: with these raw values, starting at the requested address.
- A dictionary: with these values, by their names in the schema.
- A tuple: with all of its parts, such as `(Delay(2), [42])`.
"""


class ScriptedDevice(VirtualDevice):
    """A device that uses one scripted response for each request, and then responds normally.

    Without a schema, holding register N holds N (0 to 99), the odd coils are on (0 to 19), input
    registers 0 and 1 hold 7 and 65535, and discrete inputs 3 to 5 hold 1, 0 and 1.

    A link's probes are requests too: it sends one before the first single write with serial
    framing, and may send one after a timeout. `requests` shows them.
    """

    def __init__(
        self,
        *responses: Response,
        schema: type[Schema] | None = None,
        values: Mapping[str, Any] | None = None,
        unit: int = 1,
    ) -> None:
        sample_data = {
            "holding_register": {0: range(100)},
            "input_register": {0: [7, 65535]},
            "coil": {0: [0, 1] * 10},
            "discrete_input": {3: [1, 0, 1]},
        }
        super().__init__(schema, values, raw=sample_data if schema is None else None, unit=unit)
        self.responses = deque(responses)
        """The responses that are still unused. A test may append more."""

    def admit(self, function: int, address: int, *args: Any, **kwargs: Any) -> Admission:
        """Apply the next scripted response to a request that the server has received."""
        response = self.responses.popleft() if self.responses else None
        faults = []
        for part in response if isinstance(response, tuple) else (response,):
            if isinstance(part, InjectedFault):
                faults.append(part)
            elif isinstance(part, Mapping):
                for name, value in part.items():
                    self[name] = value
            elif part is not None:
                self.set_raw(FUNCTIONS[function].object_type, address, part)
        if not faults:
            return super().admit(function, address, *args, **kwargs)
        with self.inject(*faults):
            return super().admit(function, address, *args, **kwargs)


class FakeModbusServer(VirtualServer):
    """A server whose `transport` is ready to use, with a timeout and the certificates for TLS.

    Args:
        devices: The devices to serve. Defaults to one `ScriptedDevice`.
        over: The transport.
        timeout: The client's timeout in seconds. Only shorten it on virtual time.
        options: The other arguments of `VirtualServer`.
    """

    def __init__(
        self,
        *devices: VirtualDevice,
        over: Over = "tcp",
        timeout: float = WAIT_TIMEOUT_S,
        **options: Any,
    ) -> None:
        context = tls_server_context() if over == "tls" else None
        super().__init__(*(devices or [ScriptedDevice()]), over=over, context=context, **options)
        self._client_timeout_s = timeout

    @property
    def transport(self) -> Transport:
        """The transport for clients."""
        transport = super().transport
        if isinstance(transport, Tls):
            return tls_transport(transport.port, self._client_timeout_s)
        return replace(transport, timeout=self._client_timeout_s)


def scripted_server(
    *responses: Response,
    schema: type[Schema] | None = None,
    values: Mapping[str, Any] | None = None,
    over: Over = "tcp",
    timeout: float = WAIT_TIMEOUT_S,
) -> FakeModbusServer:
    """Create a server for one `ScriptedDevice`. `server.device.requests` records the requests."""
    device = ScriptedDevice(*responses, schema=schema, values=values)
    return FakeModbusServer(device, over=over, timeout=timeout)


@contextmanager
def serve_on_virtual_time(*servers: VirtualServer) -> Iterator[None]:
    """Run each `asyncio.run` in the block on virtual time, with these servers on its event loop.

    This is for commands that start their own event loop. The network is private, so give each
    server any fixed `port=`, which makes its `url` available beforehand.
    """

    def run(main: Coroutine[Any, Any, T]) -> T:
        async def main_with_servers() -> T:
            async with AsyncExitStack() as stack:
                for server in servers:
                    await stack.enter_async_context(server)
                return await main

        return run_in_virtual_time(main_with_servers)

    with patch("asyncio.run", run):
        yield


class CertificateFiles(NamedTuple):
    """The PEM files for mutual TLS."""

    ca: Path
    server: Path
    """The server's private key and certificate."""
    client: Path
    client_key: Path


@functools.cache
def certificate_files() -> CertificateFiles:
    """Issue the certificates, once per process."""
    import trustme

    directory = Path(tempfile.mkdtemp(prefix="modbus-certificates-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    files = CertificateFiles(*(directory / f"{name}.pem" for name in CertificateFiles._fields))
    authority = trustme.CA()
    server = authority.issue_cert(TLS_HOSTNAME)
    client = authority.issue_cert("client@example.org")
    authority.cert_pem.write_to_path(files.ca)
    server.private_key_and_cert_chain_pem.write_to_path(files.server)
    client.cert_chain_pems[0].write_to_path(files.client)
    client.private_key_pem.write_to_path(files.client_key)
    return files


def tls_server_context() -> ssl.SSLContext:
    """Create the context of a server that requires the certificate of `tls_transport`."""
    files = certificate_files()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.server)
    context.load_verify_locations(files.ca)
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def tls_transport(port: int, timeout: float = WAIT_TIMEOUT_S) -> Tls:
    """Return the transport to a local server that uses `tls_server_context`."""
    files = certificate_files()
    return Tls(
        "127.0.0.1",
        port,
        timeout,
        ca=str(files.ca),
        certificate=str(files.client),
        key=str(files.client_key),
        server_hostname=TLS_HOSTNAME,
    )
