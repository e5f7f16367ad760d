# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus serve`: a Modbus device simulator with fault injection."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import time
from collections import Counter
from collections.abc import Callable
from typing import Any, Final
lazy import ssl

import click

from heliograph._cli.modbus.register_arguments import UNIT_ID, load_schema
from heliograph._cli.modbus.target import SECONDS, require_serial, schema_option
from heliograph._cli.modbus.values import assignments, format_time_of_day, parse_script
from heliograph._cli.output import JSON_VERSION, Output, json_option, plural
from heliograph._util.hosts import is_loopback
from heliograph.apps._process_signals import shutdown_event
lazy from heliograph.modboss import virtual
lazy from heliograph.modboss._schemas.value_parsing import parse_for_mapping
lazy from heliograph.modboss.snapshot import Snapshot
lazy from heliograph.modboss.virtual import InjectedFault, Request, VirtualDevice, VirtualServer
lazy from heliograph.modboss.virtual._virtual_device import as_encodable, dependency_rank

_PORT: Final = click.IntRange(0, 65535)
_PEM_FILE: Final = click.Path(exists=True, dir_okay=False)
_TRANSPORTS: Final = ("tcp", "tls", "udp", "rtu+tcp", "ascii+tcp", "rtu", "ascii")

_EPILOG: Final = """\b
Examples:
  heliograph modbus serve -s heliograph.modboss.sample:Boiler --set 'flow_temp=sine(55, 5, 60)'
  heliograph modbus serve boiler.json --fault 'refuse=6 at 3-5' --fault 'silence every 10'
"""


@click.command(epilog=_EPILOG)
@click.argument("snapshot", required=False, type=click.Path(dir_okay=False))
@schema_option
@click.option("--unit", "-u", type=UNIT_ID, help="Unit ID.  [default: the schema's, or 1]")
@click.option("--set", "values", metavar="NAME=VALUE", multiple=True, help="Set a value or script.")
@click.option("--fault", "faults", metavar="FAULT", multiple=True, help="Inject a fault.")
@click.option(
    "--over", type=click.Choice(_TRANSPORTS), default="tcp", show_default=True, help="Transport."
)
@click.option("--host", default="127.0.0.1", show_default=True, help="Listen address.")
@click.option("--port", type=_PORT, default=1502, show_default=True, help="Port; 0 for any.")
@click.option("--line", metavar="PATH", help="A serial port instead of a virtual one.")
@click.option("--cert", metavar="FILE", type=_PEM_FILE, help="TLS certificate chain.")
@click.option("--key", metavar="FILE", type=_PEM_FILE, help="TLS private key.")
@click.option(
    "--ca", metavar="FILE", type=_PEM_FILE, help="CA certificate for verifying TLS clients."
)
@click.option("--duration", metavar="SECONDS", type=SECONDS, help="Exit after this time.")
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
    """Simulate a device from a schema or dump, with scripted values and faults."""
    if over in {"rtu", "ascii"}:
        require_serial()
    device = _create_device(ctx, snapshot, schema, unit, values)
    for text in faults:
        kinds, conditions = parse_fault(text)
        try:
            device.inject(*kinds, **conditions)
        except (LookupError, ValueError) as error:
            raise click.BadParameter(str(error), ctx, param_hint="--fault") from None
    if (over == "tls") != (cert is not None):
        raise click.UsageError("--over tls and --cert must be used together", ctx)
    if cert is None and (key or ca):
        raise click.UsageError("--key and --ca need --over tls and --cert", ctx)
    context = _ssl_context(cert, key, ca) if cert is not None else None
    try:
        server = VirtualServer(
            device, over=over, host=host, port=port, context=context, line=line, events=True
        )
    except ValueError as error:
        raise click.UsageError(str(error), ctx) from None
    asyncio.run(_ServingSession(output, server).run(duration))


def _create_device(
    ctx: click.Context,
    snapshot: str | None,
    schema: str | None,
    unit: int | None,
    values: tuple[str, ...],
) -> VirtualDevice:
    schema_type = load_schema(schema) if schema is not None else None
    if (schema or "").lower() == "sunspec":
        msg = "a SunSpec device is simulated from a dump: pass its file, without --schema"
        raise click.UsageError(msg, ctx)
    if snapshot is not None:
        dump = Snapshot.load(snapshot)
        device = dump.virtual(schema_type, unit=dump.device_id if unit is None else unit)
    elif schema_type is not None:
        # Use the same default unit ID as `modbus read` does for this schema.
        if unit is None:
            unit = schema_type.schema_settings.connection.unit
        device = VirtualDevice(schema_type, unit=1 if unit is None else unit)
    else:
        raise click.UsageError("specify what to simulate: a dump's file, a --schema, or both", ctx)
    mappings = {} if schema_type is None else schema_type.mappings
    ranks = {name: dependency_rank(mapping) for name, mapping in mappings.items()}
    pairs = assignments(values, addresses=False)
    for name, text in sorted(pairs, key=lambda pair: ranks.get(pair[0], 0)):
        script = parse_script(text)
        if script is None and name in mappings:
            device[name] = parse_for_mapping(as_encodable(mappings[name]), text)
            continue
        try:
            device[name] = script
        except LookupError as error:
            raise click.BadParameter(str(error), ctx, param_hint="--set") from None
    return device


def _ssl_context(cert: str, key: str | None, ca: str | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(cert, key)
    if ca is not None:
        context.load_verify_locations(ca)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


class _ServingSession:
    """Runs the server and prints each request."""

    def __init__(self, output: Output, server: VirtualServer) -> None:
        self._output = output
        self._server = server
        self._counts: Counter[str] = Counter()

    async def run(self, duration: float | None) -> None:
        device = self._server.device
        output = self._output
        requests: asyncio.Queue[Request] = asyncio.Queue()
        device.on_request = requests.put_nowait
        with shutdown_event() as stopped:
            async with self._server:
                self._announce(device)
                print_task = asyncio.create_task(self._show(requests))
                # This task only stops early if it fails, as when its pipe is closed.
                print_task.add_done_callback(lambda _: stopped.set())
                try:
                    async with asyncio.timeout(duration):
                        await stopped.wait()
                except TimeoutError:
                    pass
                if not print_task.cancel():
                    print_task.result()
        while not requests.empty():
            self._count_request(requests.get_nowait())
        if output.json:
            self._print_object("summary", dict(self._counts))
        else:
            counts = self._counts
            fault_suffix = f", {counts['faults']} with faults" if counts["faults"] else ""
            output.note(
                f"{plural(counts['requests'], 'request')}, {plural(counts['writes'], 'write')} "
                f"among them{fault_suffix}."
            )

    def _announce(self, device: VirtualDevice) -> None:
        server = self._server
        output = self._output
        name = device.schema.schema_name if device.schema is not None else "a dump"
        if output.json:
            self._print_object(
                "listening", {"url": server.url, "unit": device.unit, "schema": name}
            )
        output.note(f"Serving {name} as unit {device.unit} at {server.url}; press Ctrl-C to stop.")
        if _is_public(str(server.transport.address[0])):
            output.note(
                "Warning: anyone who can reach this address can read and write the device. "
                "There is no authentication."
            )

    async def _show(self, requests: asyncio.Queue[Request]) -> None:
        while True:
            self._count_request(await requests.get())

    def _count_request(self, request: Request) -> None:
        self._counts["requests"] += 1
        # Adding 0 still creates the key, which the JSON summary includes.
        self._counts["writes"] += 0 if request.values is None else 1
        self._counts["faults"] += 1 if request.faults else 0
        if self._output.json:
            self._print_object(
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
            self._output.line(f"{format_time_of_day(time.time())}  {request}")

    def _print_object(self, kind: str, data: dict[str, Any]) -> None:
        payload = {"version": JSON_VERSION, "command": "modbus serve", "kind": kind, **data}
        self._output.line(json.dumps(payload, ensure_ascii=False))


def _is_public(host: str) -> bool:
    return not (is_loopback(host) or host.startswith("/"))


_EXCEPTION_CODES: Final = {
    "illegal_function": 1,
    "illegal_data_address": 2,
    "illegal_data_value": 3,
    "device_failure": 4,
    "acknowledged": 5,
    "device_busy": 6,
    "gateway_path": 10,
    "gateway_target": 11,
}

_CLAUSE: Final = re.compile(r"\s+(for|on|at|every|times|if)\s+(\S+)")


def parse_fault(text: str) -> tuple[tuple[InjectedFault, ...], dict[str, Any]]:
    """Parse a `--fault` value into the arguments of `VirtualDevice.inject`.

    The syntax is `KIND[=VALUE][+KIND...]`, followed by any of `for NAME,...`, `on reads`,
    `on writes`, `at 3-5,9`, `every 10`, `times 2` and `if partial`.
    """
    kinds, *rest = re.split(r"\s", text.strip(), maxsplit=1)
    conditions: dict[str, Any] = {}
    clauses = f" {rest[0].strip()}" if rest else ""
    parsed = ""
    for match in _CLAUSE.finditer(clauses):
        parsed += match[0]
        word, value = match[1], match[2]
        if word in {"at", "every"} and "calls" in conditions:
            click.echo(f"Warning: in {text!r}, only the last `at` or `every` applies.", err=True)
        if word == "for":
            conditions["names"] = value.split(",")
        elif word == "on" and value in {"reads", "writes"}:
            conditions["only"] = value.removesuffix("s")
        elif word == "at":
            conditions["calls"] = _parse_calls(text, value)
        elif word == "every":
            step = max(1, _parse_number(text, value, int))
            conditions["calls"] = range(step, sys.maxsize, step)
        elif word == "times":
            conditions["times"] = _parse_number(text, value, int)
        elif word == "if" and value == "partial":
            conditions["partial"] = True
        else:
            fix = "use if partial" if word == "if" else "use on reads or on writes"
            raise _invalid_fault(text, f"invalid clause '{word} {value}'; {fix}")
    if parsed != clauses:
        raise _invalid_fault(text, f"invalid clause {clauses.strip()!r}")
    return tuple(_parse_kind(text, kind) for kind in kinds.split("+")), conditions


def _parse_kind(text: str, kind: str) -> InjectedFault:
    name, equals, value = kind.partition("=")
    factories: dict[str, tuple[Callable[..., InjectedFault], Any]] = {
        "refuse": (
            virtual.Refuse,
            lambda code: _EXCEPTION_CODES.get(code) or _parse_number(text, code, int),
        ),
        "silence": (virtual.Silence, None),
        "delay": (virtual.Delay, lambda seconds: _parse_number(text, seconds, float)),
        "wrong-unit": (virtual.WrongUnit, lambda unit: _parse_number(text, unit, int)),
        "wrong-transaction": (virtual.WrongTransaction, lambda off: _parse_number(text, off, int)),
        "wrong-count": (virtual.WrongCount, lambda count: _parse_number(text, count, int)),
        "corrupt": (virtual.Corrupt, lambda index: _parse_number(text, index, int)),
        "cut": (virtual.Cut, lambda keep: _parse_number(text, keep, int)),
        "garbage": (virtual.Garbage, lambda data: _parse_hex(text, data)),
        "number": (
            lambda number: virtual.WrongTransaction(number=number),
            lambda number: _parse_number(text, number, int),
        ),
        "close": (virtual.Close, None),
        "answer-and-close": (lambda: virtual.Close(answered=True), None),
        "early": (virtual.Early, lambda seconds: _parse_number(text, seconds, float)),
        "reset": (virtual.Reset, None),
        "apply-after": (virtual.ApplyAfter, lambda seconds: _parse_number(text, seconds, float)),
        "round": (virtual.Round, lambda step: _parse_number(text, step, float)),
        "revert-after": (virtual.RevertAfter, lambda seconds: _parse_number(text, seconds, float)),
    }
    if name not in factories:
        raise _invalid_fault(text, f"{name!r} is not a fault; choose from {', '.join(factories)}")
    factory, convert = factories[name]
    if equals and convert is None:
        raise _invalid_fault(text, f"{name} takes no value")
    try:
        return factory(convert(value)) if equals else factory()
    except TypeError:
        raise _invalid_fault(text, f"{name} needs a value, as in {name}=1") from None
    except ValueError as error:
        raise _invalid_fault(text, str(error)) from None


def _parse_calls(text: str, value: str) -> set[int]:
    calls: set[int] = set()
    for part in value.split(","):
        first, _, last = part.partition("-")
        start = _parse_number(text, first, int)
        end = _parse_number(text, last or first, int)
        if end - start > 1_000_000:
            raise _invalid_fault(text, f"the range {part} is too large")
        if end < start:
            raise _invalid_fault(text, f"the range {part} is empty; use an ascending one")
        calls.update(range(start, end + 1))
    return calls


def _parse_number(text: str, value: str, kind: type[Any]) -> Any:
    try:
        return kind(value)
    except ValueError:
        raise _invalid_fault(text, f"{value!r} is not a number") from None


def _parse_hex(text: str, value: str) -> bytes:
    try:
        return bytes.fromhex(value)
    except ValueError:
        raise _invalid_fault(text, f"{value!r} is not hexadecimal") from None


def _invalid_fault(text: str, problem: str) -> click.BadParameter:
    return click.BadParameter(f"{text!r}: {problem}", param_hint="--fault")
