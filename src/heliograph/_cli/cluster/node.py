# SPDX-License-Identifier: Apache-2.0
"""`heliograph cluster node`: run a node that prints its events and reads commands."""

from __future__ import annotations

import asyncio
import io
import json
import re
import shlex
import sys
import threading
from collections.abc import Coroutine, Iterator
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from ipaddress import ip_network
from typing import Any, Final

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import JSON_VERSION, Output, json_option
from heliograph._util.preloading import preload
from heliograph.apps._process_signals import shutdown_event
lazy from heliograph import attach, detach, partisan
lazy from heliograph.erlang._text import format_term, parse_term
lazy from heliograph.partisan import (
    Admission,
    Change,
    Changes,
    ChangesDroppedError,
    Channel,
    Inbox,
    JoinError,
    Manager,
    Node,
    PartisanError,
    Request,
    Static,
    Tls,
)
lazy from heliograph.partisan._addresses import check_node_name, parse_address
lazy from heliograph.partisan.discovery import parse_source
lazy from heliograph.partisan.errors import TermSyntaxError
lazy from heliograph.partisan.events import MESSAGE_DROPPED

# While the command queue is full, standard input is not read.
_MAX_QUEUED_COMMANDS: Final = 64
_MAX_MESSAGE_CHARS: Final = 4096
_DROP_HANDLER_ID: Final = "heliograph cluster node"
# A name, which may be a quoted atom, followed by a term.
_NAME_AND_TERM: Final = r"('(?:[^'\\]|\\.)*'|\S+)\s+(.+)"
_BROADCAST_ARGUMENTS: Final = re.compile(_NAME_AND_TERM, re.DOTALL)
_SEND_ARGUMENTS: Final = re.compile(rf"(\S+)\s+{_NAME_AND_TERM}", re.DOTALL)

_EPILOG: Final = """\b
Examples:
  heliograph cluster node --name py1@127.0.0.1 --listen 127.0.0.1:10201
  heliograph cluster node --name py2@127.0.0.1 --join py1@127.0.0.1=127.0.0.1:10201
  heliograph cluster node --name py3@127.0.0.1 --discover dns:orders.example:10201
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class _NodeOptions:
    """The command's options, as click passes them."""

    name: str
    listen: tuple[str, ...]
    advertise: tuple[str, ...]
    networks: tuple[str, ...]
    channels: tuple[str, ...]
    joins: tuple[str, ...]
    sources: tuple[str, ...]
    inboxes: tuple[str, ...]
    topics: tuple[str, ...]
    manager: str
    state: str | None
    tls_certificate: str | None
    tls_key: str | None
    tls_ca_file: str | None
    tls_bind_names: bool


@click.command(epilog=_EPILOG)
@click.option("--name", metavar="NAME@HOST", required=True, help="The node's name.")
@click.option(
    "--listen",
    metavar="HOST:PORT",
    multiple=True,
    default=("127.0.0.1:0",),
    show_default=False,
    help="Listen address.  [default: 127.0.0.1:0]",
)
@click.option("--advertise", metavar="HOST:PORT", multiple=True, help="Address announced to peers.")
@click.option("--allow", "networks", metavar="CIDR", multiple=True, help="A network of peers.")
@click.option(
    "--channel",
    "channels",
    metavar="NAME[:N]",
    multiple=True,
    help="A channel with N connections per peer.",
)
@click.option("--join", "joins", metavar="NAME=HOST:PORT", multiple=True, help="A node to join.")
@click.option(
    "--discover",
    "sources",
    metavar="SOURCE",
    multiple=True,
    help="Discovery source, such as dns:HOST:PORT.",
)
@click.option(
    "--inbox",
    "inboxes",
    metavar="NAME",
    multiple=True,
    default=("sink",),
    show_default=False,
    help="Print messages to NAME.  [default: sink]",
)
@click.option(
    "--topic",
    "topics",
    metavar="NAME",
    multiple=True,
    default=("news",),
    show_default=False,
    help="Print broadcasts to NAME.  [default: news]",
)
@click.option(
    "--manager",
    metavar="KIND",
    type=click.Choice(["mesh", "hyparview", "scamp-v1", "scamp-v2", "server", "client", "static"]),
    default="mesh",
    help="The overlay, such as mesh or hyparview.",
)
@click.option("--state", metavar="FILE", help="Persist the membership across restarts.")
@click.option("--tls-certificate", metavar="FILE", help="The node's certificate.")
@click.option("--tls-key", metavar="FILE", help="Private key, if in a separate file.")
@click.option(
    "--tls-ca-file",
    metavar="FILE",
    help="CA certificate for verifying peers.",
)
@click.option(
    "--tls-bind-names", is_flag=True, help="Require peer names to match their certificates."
)
@json_option
@click.pass_context
def node(ctx: click.Context, /, output: Output, **values: Any) -> None:
    """Run a node that prints membership changes and received messages.

    Reads one command per line from standard input: members, connections, send NODE NAME TERM
    [ack], broadcast NAME TERM, or leave, which exits.
    """
    preload(Node)  # a missing extra is not a usage error
    options = _NodeOptions(**values)
    joins = [_parse_join(ctx, text) for text in options.joins]
    cluster_node = _create_node(ctx, options, joins)
    try:
        _run(_NodeSession(cluster_node, output).run(options.inboxes, options.topics, joins))
    except BrokenPipeError:
        raise  # the reader has seen enough, which the root command treats as success
    except (PartisanError, OSError) as error:
        output.fail(ctx, ExitCode.UNREACHABLE, str(error))


def _create_node(ctx: click.Context, options: _NodeOptions, joins: list[tuple[str, str]]) -> Node:
    try:
        return Node(
            options.name,
            listen=options.listen,
            advertise=options.advertise,
            channels=[Channel.parse(text) for text in options.channels],
            state=options.state,
            discovery=[parse_source(text) for text in options.sources],
            tls=_create_tls(options),
            admission=Admission(networks=tuple(map(ip_network, options.networks)) or None),
            manager=_create_manager(options.manager, joins),
        )
    except (ValueError, ImportError) as error:
        raise click.UsageError(str(error), ctx) from error


def _create_tls(options: _NodeOptions) -> Tls | None:
    certificate = options.tls_certificate
    ca_file = options.tls_ca_file
    if certificate is None:
        if ca_file is not None or options.tls_key is not None or options.tls_bind_names:
            raise ValueError("the other --tls options need --tls-certificate")
        return None
    if ca_file is None:
        raise ValueError("--tls-certificate needs --tls-ca-file")
    return Tls(certificate, ca_file, options.tls_key, bind_names=options.tls_bind_names)


def _create_manager(name: str, joins: list[tuple[str, str]]) -> Manager:
    match name:
        case "hyparview":
            return partisan.HyParView()
        case "scamp-v1":
            return partisan.ScampV1()
        case "scamp-v2":
            return partisan.ScampV2()
        case "server" | "client":
            return partisan.ClientServer(name)
        case "static":
            return partisan.Static(joins)
        case _:
            return partisan.FullMesh()


def _parse_join(ctx: click.Context, text: str) -> tuple[str, str]:
    name, equals, address = text.partition("=")
    if not equals:
        raise click.BadParameter(f"{text!r} is not NAME=HOST:PORT", ctx, param_hint="--join")
    try:
        check_node_name(name)
        parse_address(address, min_port=1)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param_hint="--join") from None
    return name, address


def _unquote(name: str) -> str:
    """Return the text of a name that may be written as a quoted atom."""
    return str(parse_term(name)) if name.startswith("'") else name


def _run(main: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine, using uvloop if it is installed."""
    if find_spec("uvloop") is None:
        asyncio.run(main)
        return
    import uvloop  # noqa: PLC0415 - an optional package

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main)


class _NodeSession:
    """Prints the events of a running node, and executes commands from standard input."""

    def __init__(self, cluster_node: Node, output: Output) -> None:
        self._node = cluster_node
        self._output = output
        self._lines: asyncio.Queue[str] = asyncio.Queue(_MAX_QUEUED_COMMANDS)
        self._counts = {"messages": 0, "sent": 0}
        self._joined = asyncio.Event()
        self._failure: Exception | None = None

    async def run(
        self, inbox_names: tuple[str, ...], topics: tuple[str, ...], joins: list[tuple[str, str]]
    ) -> None:
        """Run until an interrupt or the command `leave`."""
        inboxes = [self._node.register(name) for name in dict.fromkeys(inbox_names)]
        subscriptions = [self._node.subscribe(name) for name in dict.fromkeys(topics)]
        changes = self._node.changes()
        with self._printing_drops(), shutdown_event() as self._stop:
            await self._serve(inboxes, subscriptions, changes, joins)
        if self._failure is not None:
            raise self._failure
        self._print("summary", dict(self._counts), "", note=True)

    async def _serve(
        self,
        inboxes: list[Inbox],
        subscriptions: list[Inbox],
        changes: Changes,
        joins: list[tuple[str, str]],
    ) -> None:
        loop = asyncio.get_running_loop()
        async with self._node:
            self._print(
                "listening",
                {"node": self._node.name, "listen_addrs": [*self._node.listen_addrs]},
                f"{self._node.name} listens at {', '.join(self._node.listen_addrs)}",
                note=True,
            )
            tasks = [
                asyncio.ensure_future(self._supervise(job))
                for job in (
                    self._print_changes(changes),
                    *[self._print_messages(inbox) for inbox in inboxes],
                    *[self._print_broadcasts(inbox) for inbox in subscriptions],
                    self._run_commands(),
                    self._join_all(joins),
                )
            ]
            threading.Thread(target=self._read_stdin, args=(loop,), daemon=True).start()
            await self._stop.wait()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _supervise(self, job: Coroutine[Any, Any, None]) -> None:
        with self._stopping_on_error():
            await job

    @contextmanager
    def _stopping_on_error(self) -> Iterator[None]:
        """Stop the node on an error, which `run` then raises.

        A node that kept running would acknowledge messages that it can no longer print.
        """
        try:
            yield
        except Exception as error:  # noqa: BLE001 - `run` raises it
            self._failure = self._failure or error
            self._stop.set()

    def _print(self, kind: str, data: dict[str, Any], text: str, *, note: bool = False) -> None:
        """Print `data` with `--json`, or else `text`, which goes to standard error for a note."""
        if self._output.json:
            payload = {"version": JSON_VERSION, "command": "cluster node", "kind": kind, **data}
            self._output.line(json.dumps(payload, ensure_ascii=False))
            sys.stdout.flush()
        elif text and note:
            self._output.note(text)
        elif text:
            self._output.line(text)
            sys.stdout.flush()

    async def _join_all(self, joins: list[tuple[str, str]]) -> None:
        if isinstance(self._node.manager, Static):
            await asyncio.gather(*[self._try_join(name, address) for name, address in joins])
        else:
            for name, address in joins:
                await self._node.join(name, address)
        self._joined.set()

    async def _try_join(self, name: str, address: str) -> None:
        """Join a static peer. A failure isn't fatal, because the manager keeps dialing it."""
        try:
            await self._node.join(name, address)
        except JoinError as error:
            self._output.note(f"heliograph: warning: {error}; still trying")

    # -- Printing events --------------------------------------------------------------------------

    @contextmanager
    def _printing_drops(self) -> Iterator[None]:
        """Print dropped messages, such as those sent to a name without an inbox."""

        def show(_event: str, measurements: Any, metadata: Any, _config: object) -> None:
            details = {key: metadata.get(key) for key in ("target", "peer", "reason")}
            name, reason = details["target"], details["reason"]
            words = ["dropped", str(measurements["count"]), name, details["peer"], reason]
            text = "\t".join(word for word in words if word)
            if name and reason == "unknown_name":
                text += f"\tto receive these, use --inbox {shlex.quote(name)}"
            with self._stopping_on_error():
                self._print("dropped", {"count": measurements["count"], **details}, text)

        attach(_DROP_HANDLER_ID, MESSAGE_DROPPED.name, show)
        try:
            yield
        finally:
            detach(_DROP_HANDLER_ID)

    async def _print_changes(self, changes: Changes) -> None:
        while True:
            try:
                async for change in changes:
                    self._print_change(change)
            except ChangesDroppedError:
                self._output.note("heliograph: warning: missed some changes; the members are now:")
                self._print_members()
            else:
                return

    def _print_change(self, change: Change) -> None:
        data = {
            "change": change.kind,
            "node": change.node,
            "channel": change.channel,
            "reason": change.reason,
        }
        words = [change.kind.replace("_", " "), change.node]
        words += [word for word in (change.channel, change.reason) if word]
        self._print("change", data, "\t".join(words))

    async def _print_messages(self, inbox: Inbox) -> None:
        async for message in inbox:
            self._counts["messages"] += 1
            is_request = isinstance(message, Request)
            text = format_term(message.message if is_request else message, limit=_MAX_MESSAGE_CHARS)
            self._print(
                "message",
                {"name": inbox.name, "message": text, "request": is_request},
                f"message\t{inbox.name}\t{text}",
            )

    async def _print_broadcasts(self, inbox: Inbox) -> None:
        async for message in inbox:
            self._counts["messages"] += 1
            text = format_term(message, limit=_MAX_MESSAGE_CHARS)
            self._print(
                "broadcast",
                {"name": inbox.name, "message": text},
                f"broadcast\t{inbox.name}\t{text}",
            )

    # -- Commands ---------------------------------------------------------------------------------

    def _read_stdin(self, loop: asyncio.AbstractEventLoop) -> None:
        """Read standard input. This runs in a daemon thread, so it does not block shutdown."""
        if isinstance(sys.stdin, io.TextIOWrapper):
            # An undecodable byte becomes `\xNN`, which denotes the same byte in an Erlang string.
            sys.stdin.reconfigure(errors="backslashreplace")
        with suppress(RuntimeError, CancelledError):  # the loop has stopped
            for line in sys.stdin:
                asyncio.run_coroutine_threadsafe(self._lines.put(line), loop).result()

    async def _run_commands(self) -> None:
        while True:
            line = (await self._lines.get()).strip()
            if not line:
                continue
            try:
                await self._run_command(line)
            except (PartisanError, TermSyntaxError, ValueError) as error:
                self._print("error", {"line": line, "error": str(error)}, f"{error}", note=True)

    async def _run_command(self, line: str) -> None:
        word = line.split(maxsplit=1)[0]
        rest = line.removeprefix(word).strip()
        match word:
            case "members":
                self._print_members()
            case "connections":
                self._print_connections()
            case "send":
                await self._joined.wait()
                await self._send(rest)
            case "broadcast":
                await self._joined.wait()
                await self._broadcast(rest)
            case "leave":
                await self._joined.wait()
                await self._node.leave()
                self._print("left", {"node": self._node.name}, f"{self._node.name} has left")
                self._stop.set()
            case _:
                raise ValueError(
                    f"unknown command {word!r}; use members, connections, send, broadcast or leave"
                )

    def _print_members(self) -> None:
        rows = [
            {"name": member.name, "listen_addrs": [*member.listen_addrs], "state": member.state}
            for member in self._node.members()
        ]
        if self._output.json:
            self._print("members", {"members": rows}, "")
            return
        self._output.table(
            ("NODE", "STATE", "ADDRESSES"),
            [
                (member.name, member.state, " ".join(member.listen_addrs))
                for member in self._node.members()
            ],
        )
        sys.stdout.flush()

    def _print_connections(self) -> None:
        connections = self._node.connections()
        if self._output.json:
            rows = [
                {
                    "socket": connection.socket,
                    "peer": connection.peer,
                    "channel": connection.channel,
                    "side": connection.side,
                    "peer_addr": connection.peer_addr,
                }
                for connection in connections
            ]
            self._print("connections", {"connections": rows}, "")
            return
        self._output.table(
            ("SOCKET", "PEER", "CHANNEL", "SIDE", "ADDRESS"),
            [
                (
                    str(connection.socket),
                    connection.peer or "",
                    connection.channel or "",
                    connection.side,
                    connection.peer_addr,
                )
                for connection in connections
            ],
        )
        sys.stdout.flush()

    async def _send(self, rest: str) -> None:
        words = _SEND_ARGUMENTS.fullmatch(rest)
        if words is None:
            raise ValueError("usage: send NODE NAME TERM [ack]")
        peer, name, text = words.groups()
        peer = _unquote(peer)
        name = _unquote(name)
        ack = text.endswith((" ack", "\tack"))
        term = parse_term(text[:-4].strip() if ack else text)
        await self._node.send(peer, name, term, ack=ack)
        self._counts["sent"] += 1
        self._print("sent", {"node": peer, "name": name, "ack": ack}, "")

    async def _broadcast(self, rest: str) -> None:
        words = _BROADCAST_ARGUMENTS.fullmatch(rest)
        if words is None:
            raise ValueError("usage: broadcast NAME TERM")
        name, text = words.groups()
        name = _unquote(name)
        await self._node.broadcast(name, parse_term(text))
        self._counts["sent"] += 1
        self._print("broadcasted", {"name": name}, "")
