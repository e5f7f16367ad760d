# SPDX-License-Identifier: Apache-2.0
"""An Erlang distribution connection: EPMD lookup, handshake, RPCs, messages and monitors."""

from __future__ import annotations

import os
import secrets
import socket
import ssl
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Final

import anyio
from anyio.abc import SocketAttribute
lazy from anyio.abc import ByteStream

from heliograph._util.forks.sockets import close_in_children
from heliograph._util.hosts import explain_tls_error
from heliograph._util.name_lookup import addresses
from heliograph.beam._distribution.distribution_protocol import (
    EPMD_PORT,
    TICK,
    NodeIdentity,
    Operation,
    control,
    epmd_request,
    handshake,
    no_process,
    node_port,
    parse,
)
from heliograph.beam.errors import BeamError, RefusedError, RemoteCallError, UnreachableError
from heliograph.erlang import Atom, FrameReader, Reference, Term
from heliograph.erlang._text import format_term
from heliograph.erlang.errors import DecodeError, FrameError, reason_of
lazy from heliograph.beam._connection_interface import RelayCallback
lazy from heliograph.beam._distribution.cookies import Cookie

__all__ = ["Link", "open_link"]

FRAME_LIMIT: Final = 16 * 1024 * 1024  # bytes; far above any call result or message from the tap

# A node sends at least four ticks per `net_ticktime`. The idle timeout is 1.5 times that period to
# allow for late ticks. The minimum also applies until the node has reported its `net_ticktime`.
_MIN_IDLE_TIMEOUT_S: Final = 90.0
_TICKTIME_FACTOR: Final = 1.5
_CALL_TIMEOUT_S: Final = 15.0
_MAX_HANDSHAKE_BYTES: Final = 4096
_MAX_EPMD_RESPONSE_BYTES: Final = 4096
_PACKETS_BEFORE_COOKIE_CHECK: Final = 2
_SLOW_HANDSHAKE_S: Final = 5.0  # a node aborts the handshake after `net_setuptime`, 7 s by default


class _PendingCall:
    """A call that waits for its response."""

    def __init__(self) -> None:
        self.done = anyio.Event()
        self.result: Term = None


class Link:
    """An open distribution connection. `run` must be running for it to receive anything.

    Attributes:
        peer: The node's name.
        ignored: Number of ignored frames, by reason.
        taps: The callback for each relay's messages, by relay ID.
    """

    def __init__(
        self, stream: ByteStream, identity: NodeIdentity, frames: FrameReader, leftover_bytes: bytes
    ) -> None:
        self.peer: str = identity.peer
        self.ignored: Counter[str] = Counter()
        self._stream = stream
        self._identity = identity
        self._frames = frames
        self._own_pid = identity.pid
        self._reference_ids = count(1)
        self._write_lock = anyio.Lock()
        self._calls: dict[Reference, _PendingCall] = {}
        self._monitors: dict[Reference, Callable[[Term], None]] = {}
        self.taps: dict[int, RelayCallback] = {}
        self._leftover_bytes = leftover_bytes  # received along with the last handshake packet
        self._idle_timeout_s = _MIN_IDLE_TIMEOUT_S
        self._read_scope = anyio.CancelScope()

    @property
    def address(self) -> Term:
        """The pid to which the node's processes send their messages."""
        return self._own_pid

    @property
    def relay_name(self) -> Atom:
        """The empty atom, because a relay is addressed by pid and needs no registered name."""
        return Atom("")

    async def run(self) -> BeamError:
        """Read frames until the connection closes, and return the reason."""
        try:
            chunk = self._leftover_bytes
            while True:
                for payload in self._frames.feed(chunk):
                    await self._handle_frame(payload)
                with anyio.fail_after(self._idle_timeout_s) as self._read_scope:
                    chunk = await self._stream.receive()
        except BeamError as error:
            return error
        except TimeoutError:
            return UnreachableError(
                f"{self.peer} has sent nothing for {self._idle_timeout_s:.0f} s"
            )
        except FrameError as error:
            return UnreachableError(f"{self.peer}: {error}")
        except anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError, OSError:
            return UnreachableError(f"{self.peer} has closed the connection")
        finally:
            await self.close()  # so that further calls fail instead of waiting for a response

    async def adjust_idle_timeout(self) -> None:
        """Adjust the idle timeout to the node's `net_ticktime`."""
        match await self.call("net_kernel", "get_net_ticktime"):
            case int(seconds) | ("ongoing_change_to", int(seconds)):
                self._idle_timeout_s = max(_MIN_IDLE_TIMEOUT_S, _TICKTIME_FACTOR * seconds)
                self._read_scope.deadline = anyio.current_time() + self._idle_timeout_s

    async def close(self) -> None:
        """Close the connection, which makes the node's relays detach their handlers."""
        await anyio.aclose_forcefully(self._stream)

    async def call(self, module: str, function: str, *arguments: Term) -> Term:
        """Call a function on the node and return its result.

        Raises:
            RemoteCallError: The function failed or is undefined.
            UnreachableError: The call timed out.
        """
        reference = self._identity.reference(next(self._reference_ids))
        pending = _PendingCall()
        self._calls[reference] = pending
        call = (Atom("call"), Atom(module), Atom(function), [*arguments], Atom("user"))
        request = (Atom("$gen_call"), (self._own_pid, reference), call)
        try:
            await self._write(
                control((Operation.REG_SEND, self._own_pid, Atom(""), Atom("rex")), request)
            )
            with anyio.fail_after(_CALL_TIMEOUT_S):
                await pending.done.wait()
        except TimeoutError:
            name = f"{module}:{function}/{len(arguments)}"
            raise UnreachableError(f"call to {name} on {self.peer} timed out") from None
        finally:
            del self._calls[reference]
        match pending.result:
            case ("badrpc", reason):
                text = format_term(reason, limit=300)
                raise RemoteCallError(f"{module}:{function} failed on {self.peer}: {text}", reason)
            case result:
                return result

    async def send(self, process: Term, message: Term) -> None:
        """Send a message to a process on the node."""
        await self._write(control((Operation.SEND, Atom(""), process), message))

    async def monitor(self, process: Term, on_exit: Callable[[Term], None]) -> None:
        """Call `on_exit` with the exit reason when a process on the node exits."""
        reference = self._identity.reference(next(self._reference_ids))
        self._monitors[reference] = on_exit
        await self._write(control((Operation.MONITOR_P, self._own_pid, process, reference)))

    async def _write(self, data: bytes) -> None:
        try:
            async with self._write_lock:
                await self._stream.send(data)
        except anyio.BrokenResourceError, anyio.ClosedResourceError, OSError:
            raise UnreachableError(f"{self.peer} has closed the connection") from None

    async def _handle_frame(self, payload: bytes) -> None:
        """Handle one frame. The node is untrusted, so only expected messages have an effect."""
        if not payload:
            await self._write(TICK)
            return
        try:
            operation, message = parse(payload)
        except DecodeError:
            self.ignored["undecodable"] += 1
            return
        except ValueError as error:
            raise UnreachableError(f"{self.peer}: {error}") from None

        match operation, message:
            case (Operation.SEND, _, target), (
                Atom("heliograph"),
                int(relay_id),
                int(drops),
                events,
            ) if target == self._own_pid and relay_id in self.taps:
                await self.taps[relay_id](drops, events)
            case (Operation.SEND, _, target), (Reference() as reference, result) if (
                target == self._own_pid and reference in self._calls
            ):
                pending = self._calls[reference]
                pending.result = result
                pending.done.set()
            case (Operation.MONITOR_P_EXIT, _, target, Reference() as reference, reason), None if (
                target == self._own_pid and reference in self._monitors
            ):
                self._monitors.pop(reference)(reason)
            case (Operation.MONITOR_P, _, target, _), None if target == self._own_pid:
                pass  # a relay monitors this side to detect a disconnect
            case _:
                self.ignored["unexpected"] += 1
                reply = no_process(operation)
                if reply is not None:
                    await self._write(reply)


async def open_link(
    node: str,
    cookie: Cookie,
    *,
    port: int | None = None,
    epmd_port: int | None = None,
    tls: ssl.SSLContext | None = None,
) -> Link:
    """Connect to a node.

    Args:
        node: The node name, such as `shop@127.0.0.1`.
        cookie: The cluster's cookie.
        port: The node's distribution port. By default, it is looked up in EPMD.
        epmd_port: EPMD's port. Defaults to the environment variable ERL_EPMD_PORT, then to 4369.
        tls: An SSL context with the trusted CA and the client certificate.

    Raises:
        UnreachableError: The node is unreachable or not registered with EPMD.
        RefusedError: The node rejected the cookie or the certificate.
    """
    name, _, host = node.partition("@")
    if port is None:
        port = await _look_up_port(name, host, epmd_port or _default_epmd_port())
    try:
        stream = await _open_stream(host, port, tls)
    except ssl.SSLError as error:
        raise _tls_error(node, error) from None
    except anyio.BrokenResourceError, anyio.EndOfStream:
        raise UnreachableError(
            f"{node} closed the connection during the TLS handshake: if it is not starting or "
            "shutting down, check its certificate"
        ) from None
    except OSError as error:
        raise UnreachableError(
            f"cannot connect to {node} at port {port}: {_describe_error(error)}"
        ) from None
    close_in_children(
        stream,
        lambda it: [it.extra(SocketAttribute.raw_socket).fileno()],  # noqa: S610 - no query
    )
    started = time.monotonic()
    packets: list[bytes] = []
    try:
        identity, leftover_bytes = await _perform_handshake(
            stream, cookie, 2 if tls is None else 4, packets
        )
        frames = FrameReader(FRAME_LIMIT)
        if identity.peer != node:
            raise RefusedError(
                f"the node at {host}:{port} is {identity.peer}, not {node}; use its actual name"
            )
        return Link(stream, identity, frames, leftover_bytes)
    except BaseException as error:
        await anyio.aclose_forcefully(stream)
        if isinstance(error, BeamError):
            raise
        # With TLS 1.3, the node rejects a client certificate only after the TLS handshake.
        for cause in (error, error.__cause__):
            if isinstance(cause, ssl.SSLError):
                raise _tls_error(node, cause) from None
        if isinstance(error, anyio.EndOfStream | anyio.BrokenResourceError | OSError):
            if len(packets) == _PACKETS_BEFORE_COOKIE_CHECK:
                hint = "is the cookie correct?"
            else:
                hint = "does it require TLS, or is another service listening on that port?"
            if time.monotonic() - started > _SLOW_HANDSHAKE_S:
                hint = f"is it or this machine overloaded? If not, {hint}"
            raise RefusedError(f"{node} closed the connection: {hint}") from None
        raise


async def _open_stream(host: str, port: int, tls: ssl.SSLContext | None = None) -> ByteStream:
    """Try each of the host's addresses in turn, and return the first successful connection."""
    failure = OSError(f"{host} has no address")
    for *_, (address, *_) in await addresses(host, port):
        try:
            if tls is None:
                return await anyio.connect_tcp(address, port)
            return await anyio.connect_tcp(
                address, port, ssl_context=tls, tls_standard_compatible=False, tls_hostname=host
            )
        except ssl.SSLError:
            raise
        except OSError as error:
            failure = error
    raise failure


def _tls_error(node: str, error: ssl.SSLError) -> RefusedError:
    return RefusedError(f"TLS connection to {node} failed: {explain_tls_error(error)}")


def _default_epmd_port() -> int:
    port_text = os.environ.get("ERL_EPMD_PORT", str(EPMD_PORT))
    if not port_text.isdecimal() or not 0 < int(port_text) < 65536:
        raise UnreachableError(f"invalid ERL_EPMD_PORT {port_text!r}: expected a port number")
    return int(port_text)


async def _look_up_port(name: str, host: str, port: int) -> int:
    """Look up a node's distribution port in EPMD."""
    epmd = f"EPMD at {host}:{port}"
    response = b""
    try:
        async with await _open_stream(host, port) as stream:
            await stream.send(epmd_request(name))
            with suppress(anyio.EndOfStream):
                while len(response) < _MAX_EPMD_RESPONSE_BYTES:
                    response += await stream.receive()
    except OSError as error:
        reason = _describe_error(error)
        raise UnreachableError(
            f"cannot query {epmd} for the node {name}: {reason}; is the node running with a name?"
        ) from None
    except anyio.BrokenResourceError:
        pass
    distribution_port = node_port(response)
    if distribution_port is None:
        raise UnreachableError(f"{epmd} has no node {name!r}; run `epmd -names` to list its nodes")
    return distribution_port


async def _perform_handshake(
    stream: ByteStream, cookie: Cookie, prefix_size: int, packets: list[bytes]
) -> tuple[NodeIdentity, bytes]:
    """Perform the handshake, and return the identity and any bytes received after it.

    Each packet has a length prefix of `prefix_size` bytes. Received packets are appended to
    `packets`, so that the caller can tell at which step a handshake failed.
    """
    steps = handshake(socket.gethostname(), cookie, secrets.randbits(32))
    buffer = b""
    packet = next(steps)
    try:
        while True:
            if packet:
                await stream.send(len(packet).to_bytes(prefix_size) + packet)
            # An incomplete prefix also yields an end beyond the buffer.
            while len(buffer) < (end := prefix_size + int.from_bytes(buffer[:prefix_size])):
                if len(buffer) > _MAX_HANDSHAKE_BYTES:
                    raise UnreachableError(
                        f"the node's handshake exceeds {_MAX_HANDSHAKE_BYTES} bytes"
                    )
                buffer += await stream.receive()
            received = buffer[prefix_size:end]
            buffer = buffer[end:]
            packets.append(received)
            packet = steps.send(received)
    except StopIteration as finished:
        return finished.value, buffer


def _describe_error(error: OSError) -> str:
    """Describe a connection error, unwrapping the exception group that anyio chains to it."""
    cause = error.__cause__
    if isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    inner = cause if isinstance(cause, OSError) else error
    return reason_of(inner)
