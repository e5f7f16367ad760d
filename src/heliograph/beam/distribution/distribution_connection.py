# SPDX-License-Identifier: Apache-2.0
"""A connection to a node by Erlang's distribution: calls, messages from and to its processes."""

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
from typing import TYPE_CHECKING, Final

import anyio
from anyio.abc import SocketAttribute

from heliograph._util.forks.sockets import keep_from_children
from heliograph._util.hosts import why_no_tls
from heliograph._util.name_lookup import addresses
from heliograph.beam.distribution.distribution_protocol import (
    EPMD_PORT,
    TICK,
    control,
    epmd_request,
    handshake,
    no_process,
    node_port,
    parse,
)
from heliograph.beam.errors import BeamError, RefusedError, RemoteCallError, UnreachableError
from heliograph.erlang import Atom, FrameReader, Reference
from heliograph.erlang.errors import DecodeError, FrameError, reason_of
from heliograph.erlang.text import format_term

if TYPE_CHECKING:
    from anyio.abc import ByteStream

    from heliograph.beam.connection_interface import Take
    from heliograph.beam.distribution.cookies import Cookie
    from heliograph.beam.distribution.distribution_protocol import (
        NodeIdentity,
    )
    from heliograph.erlang import Term

__all__ = ["Link", "open_link"]

FRAME_LIMIT: Final = 16 * 1024 * 1024  # results of calls are small, messages of the tap smaller

# Seconds without a word after which a node is given up, until it has said its `net_ticktime`. It
# sends something four times in that; one and a half of it leave room for a late tick.
_SILENCE: Final = 90.0
_TICKS: Final = 1.5
_CALL: Final = 15.0
_HANDSHAKE: Final = 4096  # bytes
_EPMD_ANSWER: Final = 4096
_UNTIL_COOKIE: Final = 2  # packets of the node before it checks the cookie
_SLOW: Final = 5.0  # seconds; a node gives up a handshake after 7, its `net_setuptime`


class Link:
    """An open connection; `run` reads it.

    Attributes:
        peer: The node's name.
        ignored: Frames that were of no use, by reason.
        taps: What takes the messages of each tap, by the tap's number.
    """

    def __init__(
        self, stream: ByteStream, identity: NodeIdentity, frames: FrameReader, rest: bytes
    ) -> None:
        self.peer: str = identity.peer
        self.ignored: Counter[str] = Counter()
        self._stream = stream
        self._identity = identity
        self._frames = frames
        self._me = identity.pid
        self._numbers = count(1)
        self._writing = anyio.Lock()
        self._calls: dict[Reference, tuple[anyio.Event, list[Term]]] = {}
        self._monitors: dict[Reference, Callable[[Term], None]] = {}
        self.taps: dict[int, Take] = {}
        self._rest = rest  # came with the end of the handshake
        self._silence = _SILENCE
        self._reading = anyio.CancelScope()

    @property
    def address(self) -> Term:
        """What a process of the node sends messages to."""
        return self._me

    @property
    def relay_name(self) -> Atom:
        """The name a relay registers; none is needed, since it can be reached by its pid."""
        return Atom("")

    async def run(self) -> BeamError:
        """Read until the connection ends, and return why it did."""
        try:
            chunk = self._rest
            while True:
                for payload in self._frames.feed(chunk):
                    await self._arrived(payload)
                with anyio.fail_after(self._silence) as self._reading:
                    chunk = await self._stream.receive()
        except BeamError as error:
            return error
        except TimeoutError:
            return UnreachableError(f"{self.peer} has sent nothing for {self._silence:.0f} s")
        except FrameError as error:
            return UnreachableError(f"{self.peer}: {error}")
        except (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError, OSError):
            return UnreachableError(f"{self.peer} has closed the connection")
        finally:
            await self.close()  # else a call under way would wait for its answer

    async def learn_silence(self) -> None:
        """Ask the node how long it may be silent."""
        match await self.call("net_kernel", "get_net_ticktime"):
            case int(seconds) | ("ongoing_change_to", int(seconds)):
                self._silence = max(_SILENCE, _TICKS * seconds)
                self._reading.deadline = anyio.current_time() + self._silence

    async def close(self) -> None:
        """Close the connection; the node's relays detach their handlers."""
        await anyio.aclose_forcefully(self._stream)

    async def call(self, module: str, function: str, *arguments: Term) -> Term:
        """Call a function of the node, and return its result.

        Raises:
            RemoteCallError: The function failed, or there is none of the name.
            UnreachableError: No answer came in time.
        """
        reference = self._identity.reference(next(self._numbers))
        done, answer = self._calls[reference] = anyio.Event(), []
        call = (Atom("call"), Atom(module), Atom(function), [*arguments], Atom("user"))
        request = (Atom("$gen_call"), (self._me, reference), call)
        try:
            await self._write(control((6, self._me, Atom(""), Atom("rex")), request))
            with anyio.fail_after(_CALL):
                await done.wait()
        except TimeoutError:
            name = f"{module}:{function}/{len(arguments)}"
            raise UnreachableError(f"{self.peer} did not answer a call of {name}") from None
        finally:
            del self._calls[reference]
        match answer[0]:
            case ("badrpc", reason):
                text = format_term(reason, limit=300)
                raise RemoteCallError(f"{module}:{function} failed on {self.peer}: {text}", reason)
            case result:
                return result

    async def send(self, process: Term, message: Term) -> None:
        """Send a message to a process of the node."""
        await self._write(control((2, Atom(""), process), message))

    async def monitor(self, process: Term, ended: Callable[[Term], None]) -> None:
        """Call a function with the reason when a process of the node ends."""
        reference = self._identity.reference(next(self._numbers))
        self._monitors[reference] = ended
        await self._write(control((19, self._me, process, reference)))

    async def _write(self, data: bytes) -> None:
        try:
            async with self._writing:
                await self._stream.send(data)
        except (anyio.BrokenResourceError, anyio.ClosedResourceError, OSError):
            raise UnreachableError(f"{self.peer} has closed the connection") from None

    async def _arrived(self, payload: bytes) -> None:
        """Do what this table says, and nothing else: the node can send anything."""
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
            case (2, _, target), (Atom("heliograph"), int(number), int(drops), events) if (
                target == self._me and number in self.taps
            ):
                await self.taps[number](drops, events)
            case (2, _, target), (Reference() as reference, result) if (
                target == self._me and reference in self._calls
            ):
                done, answer = self._calls[reference]
                answer.append(result)
                done.set()
            case (21, _, target, Reference() as reference, reason), None if (
                target == self._me and reference in self._monitors
            ):
                self._monitors.pop(reference)(reason)
            case (19, _, target, _), None if target == self._me:
                pass  # a relay waits for the end of this connection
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
        node: Its name, as `shop@127.0.0.1`.
        cookie: The cookie of its cluster.
        port: The node's port; EPMD is asked if None.
        epmd_port: EPMD's port; the variable ERL_EPMD_PORT or 4369 if None.
        tls: How to check the node's certificate, and which to show it.

    Raises:
        UnreachableError: Nothing answers, or EPMD knows no such node.
        RefusedError: The node refuses this cookie or certificate.
    """
    name, _, host = node.partition("@")
    if port is None:
        port = await _find(name, host, epmd_port or _usual_epmd_port())
    try:
        stream = await _connected(host, port, tls)
    except ssl.SSLError as error:
        raise _no_tls(node, error) from None
    except (anyio.BrokenResourceError, anyio.EndOfStream):
        raise UnreachableError(
            f"{node} closed the connection during the TLS handshake: is it starting or ending? Else"
            " look at its own certificate"
        ) from None
    except OSError as error:
        raise UnreachableError(f"cannot connect to {node} at port {port}: {_why(error)}") from None
    keep_from_children(
        stream,
        lambda it: [it.extra(SocketAttribute.raw_socket).fileno()],  # noqa: S610 - no query
    )
    begun = time.monotonic()
    packets: list[bytes] = []
    try:
        identity, rest = await _shake(stream, cookie, 2 if tls is None else 4, packets)
        frames = FrameReader(FRAME_LIMIT)
        if identity.peer != node:
            raise RefusedError(
                f"the node at {host}:{port} is {identity.peer}, not {node}; use the name it has"
            )
        return Link(stream, identity, frames, rest)
    except BaseException as error:
        await anyio.aclose_forcefully(stream)
        if isinstance(error, BeamError):
            raise
        # Since TLS 1.3 a node refuses a certificate after the connection is there.
        for cause in (error, error.__cause__):
            if isinstance(cause, ssl.SSLError):
                raise _no_tls(node, cause) from None
        if isinstance(error, anyio.EndOfStream | anyio.BrokenResourceError | OSError):
            if len(packets) == _UNTIL_COOKIE:
                question = "is the cookie the node's own?"
            else:
                question = "does it need TLS, or is another program at its port?"
            if time.monotonic() - begun > _SLOW:
                question = f"is it or this machine overloaded? If not, {question}"
            raise RefusedError(f"{node} closed the connection: {question}") from None
        raise


async def _connected(host: str, port: int, tls: ssl.SSLContext | None = None) -> ByteStream:
    """Connect to the first address of a host that answers."""
    failure = OSError(f"{host} has no address")
    for *_, found in await addresses(host, port):
        try:
            if tls is None:
                return await anyio.connect_tcp(found[0], port)
            return await anyio.connect_tcp(
                found[0], port, ssl_context=tls, tls_standard_compatible=False, tls_hostname=host
            )
        except ssl.SSLError:
            raise
        except OSError as error:
            failure = error
    raise failure


def _no_tls(node: str, error: ssl.SSLError) -> RefusedError:
    return RefusedError(f"no TLS connection to {node}: {why_no_tls(error)}")


def _usual_epmd_port() -> int:
    given = os.environ.get("ERL_EPMD_PORT", str(EPMD_PORT))
    if not given.isdecimal() or not 0 < int(given) < 65536:
        raise UnreachableError(f"ERL_EPMD_PORT is {given!r}; set it to the port of EPMD")
    return int(given)


async def _find(name: str, host: str, port: int) -> int:
    """Ask EPMD for a node's port."""
    where = f"EPMD at {host}:{port}"
    answer = b""
    try:
        async with await _connected(host, port) as stream:
            await stream.send(epmd_request(name))
            with suppress(anyio.EndOfStream):
                while len(answer) < _EPMD_ANSWER:
                    answer += await stream.receive()
    except OSError as error:
        reason = _why(error)
        raise UnreachableError(
            f"cannot ask {where} for the node {name}: {reason}; is the node running with a name?"
        ) from None
    except anyio.BrokenResourceError:
        pass
    found = node_port(answer)
    if found is None:
        raise UnreachableError(f"{where} knows no node {name!r}; `epmd -names` lists those it does")
    return found


async def _shake(
    stream: ByteStream, cookie: Cookie, width: int, packets: list[bytes]
) -> tuple[NodeIdentity, bytes]:
    """Do the handshake, whose packets have a length of so many bytes in front.

    Those that came are in `packets`, also when it fails.
    """
    steps = handshake(socket.gethostname(), cookie, secrets.randbits(32))
    buffer = b""
    packet = next(steps)
    try:
        while True:
            if packet:
                await stream.send(len(packet).to_bytes(width) + packet)
            while len(buffer) < width or len(buffer) < width + int.from_bytes(buffer[:width]):
                if len(buffer) > _HANDSHAKE:
                    raise UnreachableError(f"the node's handshake has more than {_HANDSHAKE} bytes")
                buffer += await stream.receive()
            end = width + int.from_bytes(buffer[:width])
            came, buffer = buffer[width:end], buffer[end:]
            packets.append(came)
            packet = steps.send(came)
    except StopIteration as finished:
        return finished.value, buffer


def _why(error: OSError) -> str:
    """The reason in words: anyio wraps what several addresses have said."""
    cause = error.__cause__
    if isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    inner = cause if isinstance(cause, OSError) else error
    return reason_of(inner)
