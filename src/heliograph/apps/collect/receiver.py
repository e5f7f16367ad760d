# SPDX-License-Identifier: Apache-2.0
"""An OTLP receiver: takes spans, metrics and log events over HTTP and gRPC, and hands them on."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Self

from heliograph._util.hosts import is_host, is_loopback
from heliograph.apps.collect.bodies import MAX_BODY
from heliograph.apps.collect.http_server import HttpServer, Origins
from heliograph.apps.collect.intake import Intake

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from heliograph.apps.collect.grpc_server import GrpcServer
    from heliograph.apps.collect.model import Batch

HTTP_PORT: Final = 4318
"""Where OTLP over HTTP is expected."""
GRPC_PORT: Final = 4317
"""Where OTLP over gRPC is expected."""


@dataclass(frozen=True, slots=True)
class Address:
    """A host and a port to listen at.

    Attributes:
        host: A name or an IP address.
        port: The port; 0 for any free one.
    """

    host: str
    port: int

    @classmethod
    def parse(cls, text: str, port: int) -> Self:
        """The address in `host:port`, `host`, `:port`, `port` or `[address]:port`.

        Args:
            text: The text.
            port: The port if it names none.

        Raises:
            ValueError: It is no address.
        """
        host, colon, digits = text.rpartition(":")
        if not text.isdigit() and (not colon or digits.endswith("]")):
            host, digits = text, str(port)
        if host.startswith("[") and host.endswith("]"):
            host = host[1:-1]
        elif ":" in host:
            msg = f"{text!r} is no address; write an IPv6 address in brackets: [::1]:{port}"
            raise ValueError(msg)
        usable = not host or is_host(host)
        if not (usable and digits.isascii() and digits.isdigit() and int(digits) < 2**16):
            msg = f"{text!r} is no address; write host:port, such as 127.0.0.1:{port}"
            raise ValueError(msg)
        return cls(host or "127.0.0.1", int(digits))

    @property
    def loopback(self) -> bool:
        """Whether only this machine can reach it."""
        return is_loopback(self.host)

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Receiver:
    """Takes OTLP, from its making until it is closed.

    Attributes:
        http: Where it listens for HTTP; None if it does not.
        grpc: Where it listens for gRPC; None if it does not.
        intake: What was refused.
    """

    http: Address | None
    grpc: Address | None
    intake: Intake

    def __init__(
        self,
        hand_on: Callable[[Batch], None],
        *,
        http: Address | None = Address("127.0.0.1", 0),
        grpc: Address | None = None,
        limit: int = MAX_BODY,
        origins: Iterable[str] = (),
        waits: bool = True,
    ) -> None:
        """Listen.

        Args:
            hand_on: Called with each batch, in several threads of the receiver. It may raise
                `BusyError`; the receiver then tells the sender to retry.
            http: Where to listen for HTTP. If gRPC is wanted on the same host, this port takes it,
                too.
            grpc: Where to listen for gRPC, which needs the package grpcio.
            limit: Bytes of one request that are taken, inflated.
            origins: Web sites whose pages may send, such as `https://shop.example`; `*` for all.
                Pages of this machine always may.
            waits: Whether `hand_on` may wait, for a lock or a disk. If it never does, small
                requests are taken without a thread, which costs a quarter less processor time.

        Raises:
            ValueError: One of `origins` is none.
            OSError: It can't listen there.
            ImportError: grpcio is wanted and not installed.
        """
        allowed = Origins(origins)
        self.intake = Intake(hand_on, limit)
        self.http = self.grpc = None
        self._http: HttpServer | None = None
        self._grpc: GrpcServer | None = None
        try:
            if grpc is not None:
                from heliograph.apps.collect.grpc_server import GrpcServer

                self._grpc = GrpcServer(self.intake, grpc.host, grpc.port)
                self.grpc = Address(grpc.host, self._grpc.port)
            if http is not None:
                # Only on the same host is the other port surely reached.
                beside = self.grpc if self.grpc and self.grpc.host == http.host else None
                other = beside.port if beside is not None else None
                self._http = HttpServer(
                    self.intake, http.host, http.port, other, origins=allowed, waits=waits
                )
                self.http = Address(http.host, self._http.port)
        except BaseException:
            self.close()
            raise

    def drain(self, seconds: float) -> bool:
        """Wait until no sender is connected at the port of HTTP any more; what they sent is taken.

        Returns:
            Whether that was so in time.
        """
        return self._http is None or self._http.drain(seconds)

    def close(self) -> None:
        """Stop listening and close the connections; nothing is handed on afterwards."""
        if self._grpc is not None:
            self._grpc.close()
        if self._http is not None:
            self._http.close()
        self._grpc = self._http = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
