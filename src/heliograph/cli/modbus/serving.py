# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus serve`."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import time
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

import click

from heliograph._util.hosts import is_loopback
from heliograph.cli.modbus.register_arguments import UNIT_ID, load_schema
from heliograph.cli.modbus.target import SECONDS, need_serial, schema_option
from heliograph.cli.modbus.values import assignments, clock, parse_script
from heliograph.cli.output import JSON_VERSION, json_option, plural
from heliograph.cli.process_signals import interrupts

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from heliograph.cli.output import Output
    from heliograph.modboss.virtual import Fault, Request, VirtualDevice, VirtualServer

_PORT: Final = click.IntRange(0, 65535)
_OVER: Final = ("tcp", "tls", "udp", "rtu+tcp", "ascii+tcp", "rtu", "ascii")

_EPILOG: Final = """\b
Examples:
  heliograph modbus serve -s heliograph.modboss.sample:Boiler --set 'flow_temp=sine(55, 5, 60)'
  heliograph modbus serve boiler.json --fault 'refuse=6 at 3-5' --fault 'silence every 10'
"""


@click.command(epilog=_EPILOG)
@click.argument("snapshot", required=False, type=click.Path(dir_okay=False))
@schema_option
@click.option("--unit", "-u", type=UNIT_ID, help="Its id.  [default: the schema's, or 1]")
@click.option("--set", "values", metavar="NAME=VALUE", multiple=True, help="A value or script.")
@click.option("--fault", "faults", metavar="FAULT", multiple=True, help="What goes wrong, when.")
@click.option("--over", type=click.Choice(_OVER), default="tcp", show_default=True, help="How.")
@click.option("--host", default="127.0.0.1", show_default=True, help="Where to listen.")
@click.option("--port", type=_PORT, default=1502, show_default=True, help="The port; 0 for any.")
@click.option("--line", metavar="PATH", help="A serial line, in place of one without hardware.")
@click.option("--cert", metavar="FILE", help="For TLS: the certificate and those behind it.")
@click.option("--key", metavar="FILE", help="For TLS: its key.")
@click.option("--ca", metavar="FILE", help="For TLS: who signed the clients' certificates.")
@click.option("--duration", metavar="SECONDS", type=SECONDS, help="End after this time.")
@json_option
@click.pass_context
def serve(
    ctx: click.Context,
    snapshot: str | None,
    schema: str | None,
    unit: int | None,
    values: tuple[str, ...],
    faults: tuple[str, ...],
    over: Any,
    host: str,
    port: int,
    line: str | None,
    cert: str | None,
    key: str | None,
    ca: str | None,
    duration: float | None,
    output: Output,
) -> None:
    """Simulate a device of a schema or a dump, with values that change and faults."""
    if over in {"rtu", "ascii"}:
        need_serial()
    from heliograph.modboss.virtual import VirtualServer

    device = _device(ctx, snapshot, schema, unit, values)
    for text in faults:
        kinds, when = parse_fault(text)
        try:
            device.inject(*kinds, **when)
        except (LookupError, ValueError) as error:
            raise click.BadParameter(str(error), ctx, param_hint="--fault") from None
    if (over == "tls") != (cert is not None):
        raise click.UsageError("TLS needs a certificate, and only TLS: give --cert", ctx)
    context = _context(cert, key, ca) if cert is not None else None
    try:
        server = VirtualServer(
            device, over=over, host=host, port=port, context=context, line=line, events=True
        )
    except ValueError as error:
        raise click.UsageError(str(error), ctx) from None
    asyncio.run(_ServingSession(output, server).run(duration))


def _device(
    ctx: click.Context,
    snapshot: str | None,
    schema: str | None,
    unit: int | None,
    values: tuple[str, ...],
) -> VirtualDevice:
    from heliograph.modboss.schemas.typed_values import fitting
    from heliograph.modboss.snapshot import Snapshot
    from heliograph.modboss.virtual import VirtualDevice

    found = load_schema(schema) if schema is not None else None
    if schema == "sunspec":
        msg = "a SunSpec device is simulated from a dump: name its file, without --schema"
        raise click.UsageError(msg, ctx)
    if snapshot is not None:
        taken = Snapshot.load(snapshot)
        device = taken.virtual(found, unit=taken.device_id if unit is None else unit)
    elif found is not None:
        usual = found.schema_settings.connection.unit  # where `read` with this schema looks for it
        device = VirtualDevice(found, unit=(usual or 1) if unit is None else unit)
    else:
        raise click.UsageError("say what to simulate: a dump's file, a --schema, or both", ctx)
    for name, text in assignments(values, addresses=False):
        script = parse_script(text)
        if script is None and found is not None and name in found.mappings:
            device[name] = fitting(found.mappings[name], text)
            continue
        try:
            device[name] = script
        except LookupError as error:
            raise click.BadParameter(str(error), ctx, param_hint="--set") from None
    return device


def _context(cert: str, key: str | None, ca: str | None) -> ssl.SSLContext:
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(cert, key)
    if ca is not None:
        context.load_verify_locations(ca)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


class _ServingSession:
    """One run, which shows the requests to the device."""

    def __init__(self, output: Output, server: VirtualServer) -> None:
        self._output = output
        self._server = server
        self._counts: Counter[str] = Counter()

    async def run(self, duration: float | None) -> None:
        device, output = self._server.device, self._output
        asked: asyncio.Queue[Request] = asyncio.Queue()
        device.on_request = asked.put_nowait
        with interrupts() as ended:
            async with self._server:
                self._begin(device)
                showing = asyncio.create_task(self._show(asked))
                try:
                    async with asyncio.timeout(duration):
                        await ended.wait()
                except TimeoutError:
                    pass
                showing.cancel()
        while not asked.empty():
            self._count_request(asked.get_nowait())
        if output.json:
            self._object("summary", dict(self._counts))
        else:
            counts = self._counts
            faulty = f", {counts['faults']} with faults" if counts["faults"] else ""
            output.note(
                f"{plural(counts['requests'], 'request')}, {plural(counts['writes'], 'write')} "
                f"among them{faulty}."
            )

    def _begin(self, device: VirtualDevice) -> None:
        server, output = self._server, self._output
        name = device.schema.schema_name if device.schema is not None else "a dump"
        if output.json:
            self._object("listening", {"url": server.url, "unit": device.unit, "schema": name})
        output.note(
            f"Serving {name} as unit {device.unit} at {server.url}; an interrupt (Ctrl-C) ends it."
        )
        if _is_public(str(server.transport.address[0])):
            output.note(
                "Warning: every program that reaches that address can read and write the device, "
                "without a password."
            )

    async def _show(self, asked: asyncio.Queue[Request]) -> None:
        while True:
            self._count_request(await asked.get())

    def _count_request(self, request: Request) -> None:
        self._counts["requests"] += 1
        self._counts["writes"] += request.values is not None
        self._counts["faults"] += bool(request.faults)
        if self._output.json:
            self._object(
                "request",
                {
                    "number": request.number,
                    "unit": request.unit,
                    "function": request.function,
                    "object_type": request.object_type,
                    "address": request.address,
                    "count": request.count,
                    "values": request.values,
                    "faults": list(map(str, request.faults)),
                    "refused": request.refused,
                },
            )
        else:
            self._output.line(f"{clock(time.time())}  {request}")

    def _object(self, kind: str, data: dict[str, Any]) -> None:
        whole = {"version": JSON_VERSION, "command": "modbus serve", "kind": kind, **data}
        self._output.line(json.dumps(whole, ensure_ascii=False))


def _is_public(host: str) -> bool:
    return not (is_loopback(host) or host.startswith("/"))


_CODES: Final = {
    "illegal_function": 1,
    "illegal_data_address": 2,
    "illegal_data_value": 3,
    "device_failure": 4,
    "acknowledged": 5,
    "device_busy": 6,
    "gateway_path": 10,
    "gateway_target": 11,
}

_CLAUSE: Final = re.compile(r"\s+(for|on|at|every|times)\s+(\S+)")


def parse_fault(text: str) -> tuple[tuple[Fault, ...], dict[str, Any]]:
    """The faults of a text, and when they happen: what `VirtualDevice.inject` takes.

    A text is `KIND[=VALUE][+KIND...]`, and then any of `for NAME,...`, `on reads` or `on writes`,
    `at 3-5,9`, `every 10` and `times 2`.
    """
    kinds, *rest = re.split(r"\s", text.strip(), maxsplit=1)
    when: dict[str, Any] = {}
    clauses = f" {rest[0].strip()}" if rest else ""
    read = ""
    for match in _CLAUSE.finditer(clauses):
        read += match[0]
        word, value = match[1], match[2]
        if word == "for":
            when["names"] = value.split(",")
        elif word == "on" and value in {"reads", "writes"}:
            when["only"] = value.removesuffix("s")
        elif word == "at":
            when["calls"] = _calls(text, value)
        elif word == "every":
            step = max(1, _number(text, value, int))
            when["calls"] = range(step, sys.maxsize, step)
        elif word == "times":
            when["times"] = _number(text, value, int)
        else:
            raise _bad(text, f"{word} {value} means nothing; write on reads, or on writes")
    if read != clauses:
        raise _bad(text, f"{clauses.strip()!r} means nothing")
    return tuple(_fault(text, kind) for kind in kinds.split("+")), when


def _fault(text: str, kind: str) -> Fault:
    from heliograph.modboss import virtual

    name, equals, value = kind.partition("=")
    makers: dict[str, tuple[Callable[..., Fault], Any]] = {
        "refuse": (virtual.Refuse, lambda code: _CODES.get(code) or _number(text, code, int)),
        "silence": (virtual.Silence, None),
        "delay": (virtual.Delay, lambda seconds: _number(text, seconds, float)),
        "wrong-unit": (virtual.WrongUnit, lambda unit: _number(text, unit, int)),
        "wrong-transaction": (virtual.WrongTransaction, lambda off: _number(text, off, int)),
        "wrong-count": (virtual.WrongCount, lambda count: _number(text, count, int)),
        "corrupt": (virtual.Corrupt, lambda index: _number(text, index, int)),
        "cut": (virtual.Cut, lambda keep: _number(text, keep, int)),
        "garbage": (virtual.Garbage, lambda data: _bytes(text, data)),
        "number": (
            lambda number: virtual.WrongTransaction(number=number),
            lambda number: _number(text, number, int),
        ),
        "close": (virtual.Close, None),
        "answer-and-close": (lambda: virtual.Close(answered=True), None),
        "early": (virtual.Early, lambda seconds: _number(text, seconds, float)),
        "reset": (virtual.Reset, None),
    }
    if name not in makers:
        raise _bad(text, f"{name!r} is not a fault; there are {', '.join(makers)}")
    maker, convert = makers[name]
    if equals and convert is None:
        raise _bad(text, f"{name} takes no value")
    try:
        return maker(convert(value)) if equals else maker()
    except TypeError:
        raise _bad(text, f"{name} needs a value, as in {name}=1") from None
    except ValueError as error:
        raise _bad(text, str(error)) from None


def _calls(text: str, value: str) -> set[int]:
    calls: set[int] = set()
    for part in value.split(","):
        first, _, last = part.partition("-")
        begin, end = _number(text, first, int), _number(text, last or first, int)
        if end - begin > 1_000_000:
            raise _bad(text, f"{part} are too many calls")
        calls.update(range(begin, end + 1))
    return calls


def _number(text: str, value: str, kind: type[Any]) -> Any:
    try:
        return kind(value)
    except ValueError:
        raise _bad(text, f"{value!r} is not a number") from None


def _bytes(text: str, value: str) -> bytes:
    try:
        return bytes.fromhex(value)
    except ValueError:
        raise _bad(text, f"{value!r} is not made of hexadecimal digits") from None


def _bad(text: str, complaint: str) -> click.BadParameter:
    return click.BadParameter(f"{text!r}: {complaint}", param_hint="--fault")
