# SPDX-License-Identifier: Apache-2.0
"""An OTLP receiver that accepts HTTP and gRPC requests and passes batches to a callback."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, Self

from heliograph._util.hosts import format_address, is_host, is_loopback, split_address
from heliograph._util.public_classes import set_module
from heliograph.apps.collect._bodies import MAX_BODY
from heliograph.apps.collect._http_server import Origins, OtlpHttpServer
from heliograph.apps.collect._intake import Intake
from heliograph.apps.collect._model import Batch
lazy from heliograph.apps.collect._grpc_server import OtlpGrpcServer

HTTP_PORT: Final = 4318
"""The default OTLP/HTTP port."""
GRPC_PORT: Final = 4317
"""The default OTLP/gRPC port."""


@set_module("heliograph.apps.collect")
@dataclass(frozen=True, slots=True)
class Address:
    """A listen address.

    Attributes:
        host: A host name or IP address.
        port: The port, or 0 for any free port.
    """

    host: str
    port: int

    @classmethod
    def parse(cls, text: str, port: int) -> Self:
        """Parse `host:port`, `host`, `:port`, `port` or `[address]:port`.

        Args:
            text: The address to parse.
            port: The default port.

        Raises:
            ValueError: The address is invalid.
        """
        if "://" in text:
            msg = f"invalid address {text!r}: expected host:port, not a URL"
            raise ValueError(msg)
        if text.count(":") > 1 and not text.startswith("["):
            msg = f"invalid address {text!r}: put an IPv6 address in brackets: [::1]:{port}"
            raise ValueError(msg)
        host, chosen_port = split_address(f":{text}" if text.isdigit() else text, port)
        if (host and not is_host(host)) or chosen_port >= 2**16:
            msg = f"invalid address {text!r}: expected host:port, such as 127.0.0.1:{port}"
            raise ValueError(msg)
        return cls(host or "127.0.0.1", chosen_port)

    @property
    def loopback(self) -> bool:
        """Whether this is a loopback address."""
        return is_loopback(self.host)

    def __str__(self) -> str:
        return format_address(self.host, self.port)


@set_module("heliograph.apps.collect")
class Receiver:
    """An OTLP receiver that listens from construction until it is closed.

    Attributes:
        http: The bound HTTP address, or None if HTTP is disabled.
        grpc: The bound gRPC address, or None if gRPC is disabled.
        intake: The request processor, which records rejected requests.
    """

    http: Address | None
    grpc: Address | None
    intake: Intake

    def __init__(
        self,
        on_batch: Callable[[Batch], None],
        *,
        http: Address | None = Address("127.0.0.1", 0),
        grpc: Address | None = None,
        limit: int = MAX_BODY,
        origins: Iterable[str] = (),
        waits: bool = True,
    ) -> None:
        """Start listening.

        Args:
            on_batch: Called with each batch, possibly from several threads at once. If it raises
                `BusyError`, the sender is told to retry.
            http: The HTTP listen address. If gRPC is enabled on the same host, this port accepts
                gRPC too.
            grpc: The gRPC listen address. Requires grpcio.
            limit: Maximum size of a decompressed request, in bytes.
            origins: Allowed CORS origins, such as `https://shop.example`, or `*` for all.
                Localhost is always allowed.
            waits: Whether `on_batch` may block, for example on a lock or on disk I/O. If not, small
                requests are processed without a thread, which uses about 25% less CPU time.

        Raises:
            ValueError: An origin is invalid.
            OSError: An address can't be bound.
            ImportError: `grpc` is set, but grpcio is not installed.
        """
        allowed = Origins(origins)
        self.intake = Intake(on_batch, limit)
        self.http = self.grpc = None
        self._http: OtlpHttpServer | None = None
        self._grpc: OtlpGrpcServer | None = None
        try:
            if grpc is not None:
                from heliograph.apps.collect._grpc_server import OtlpGrpcServer  # noqa: PLC0415 - needs an extra

                self._grpc = OtlpGrpcServer(self.intake, grpc.host, grpc.port)
                self.grpc = Address(grpc.host, self._grpc.port)
            if http is not None:
                # The gRPC port is only certain to be reachable if both use the same host.
                local_grpc = self.grpc if self.grpc and self.grpc.host == http.host else None
                grpc_port = local_grpc.port if local_grpc is not None else None
                self._http = OtlpHttpServer(
                    self.intake, http.host, http.port, grpc_port, origins=allowed, waits=waits
                )
                self.http = Address(http.host, self._http.port)
        except BaseException:
            self.close()
            raise

    def drain(self, seconds: float) -> bool:
        """Wait until all senders have disconnected from the HTTP port and their data is processed.

        Returns:
            False if that took longer than `seconds`.
        """
        return self._http is None or self._http.drain(seconds)

    def close(self) -> None:
        """Stop listening and close all connections. The callback is not called afterward."""
        if self._grpc is not None:
            self._grpc.close()
        if self._http is not None:
            self._http.close()
        self._grpc = self._http = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
