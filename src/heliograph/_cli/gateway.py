# SPDX-License-Identifier: Apache-2.0
"""`heliograph gateway`: run, configure or send writes to a Modbus gateway."""

from __future__ import annotations

import asyncio
import json
import os
import re
import sys
from functools import partial
from getpass import getuser
from itertools import product
from pathlib import Path
from typing import Any, Final

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.gateway_entries import add_devices
from heliograph._cli.logs import log_to
from heliograph._cli.modbus.scanning import parse_units
from heliograph._cli.modbus.target import check_unit, search_timeout, transport_of
from heliograph._cli.new_files import NewFile
from heliograph._cli.output import JSON_VERSION, Output, json_option, plural
from heliograph._util.environment_variables import warn_misnamed_variables
lazy from heliograph._cli.modbus.values import assignments
lazy from heliograph.apps.gateway import DEFAULT, Gateway, GatewayConfig, check_export, load
lazy from heliograph.apps.gateway._command_socket import AlreadyRunningError, command, command_path
lazy from heliograph.apps.gateway._config.new_file import entries, new_file
lazy from heliograph.apps.gateway._config_warnings import warnings
lazy from heliograph.apps.gateway._export_settings import is_exported
lazy from heliograph.apps.gateway._runtime import run_process
lazy from heliograph.catalog import ConfigError
lazy from heliograph.modboss._schemas.value_parsing import parse_value
lazy from heliograph.partisan import PartisanError

_WRITE_TIMEOUT_S: Final = 60.0
"""How long to wait for the result of a write, which may need several attempts."""

_SERVICE_STATE_DIRECTORY: Final = Path("/var/lib/heliograph")
"""The state directory of the documented systemd unit and container image."""

_BROKER_URL: Final = re.compile(r"mqtts?://[^\s/@]+")

_EPILOG: Final = """\b
Examples:
  heliograph gateway init 127.0.0.1:1502
  heliograph gateway gateway.yaml --check
  heliograph gateway gateway.yaml
  heliograph gateway write gateway.yaml inverter power_limit=3000
"""


class _GatewayCommand(click.Command):
    """A command that runs a gateway, unless its first argument is `init` or `write`.

    To run a configuration file with one of those names, pass it as `./init`.
    """

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        if args and (command := {"init": init, "write": write}.get(args[0])) is not None:
            return command.make_context(f"{info_name} {args[0]}", args[1:], parent, **extra)
        return super().make_context(info_name, args, parent, **extra)


@click.command(cls=_GatewayCommand, epilog=_EPILOG)
@click.argument("file", required=False, type=click.Path(dir_okay=False))
@click.option("--check", is_flag=True, help="Validate the configuration and exit.")
@click.option("--print-default", is_flag=True, help="Print a starter configuration and exit.")
@json_option
@click.pass_context
def gateway(
    ctx: click.Context, file: str | None, check: bool, print_default: bool, output: Output
) -> None:
    """Poll Modbus devices and export their readings, with failover between gateways.

    FILE configures the devices, the other gateways and the collector. SIGHUP reloads it; SIGTERM
    or Ctrl-C stops the gateway. `heliograph gateway init` generates such a file, and
    `heliograph gateway write` writes to a device through the running gateway.
    """
    if print_default:
        if output.json:
            output.document({"file": DEFAULT})
        else:
            output.line(DEFAULT.rstrip("\n"))
        return
    if file is None:
        raise click.UsageError("specify a configuration file; --print-default prints one", ctx)
    if not Path(file).is_file():
        raise FileNotFoundError(2, "no such file", file)
    config = load(file)
    if not is_exported(config):  # otherwise, the export's settings report them
        warn_misnamed_variables()
    if check:
        _validate_config(config, output)
        return
    log_to(output, "gateway")
    try:
        run_process(config, filter_log=not output.json, on_exit=partial(_print_summary, output))
    except (AlreadyRunningError, PartisanError) as error:
        output.fail(ctx, ExitCode.UNREACHABLE, str(error))


@click.command(
    epilog="""\b
Examples:
  heliograph gateway init 127.0.0.1 127.0.0.1:1502 --mqtt mqtt://127.0.0.1:1883
  heliograph gateway init rtu:///dev/ttyUSB0?baudrate=9600 --file meters.yaml
  heliograph gateway init 127.0.0.1:1503 --units 1-5 --add
"""
)
@click.argument("addresses", metavar="ADDRESS...", nargs=-1, required=True)
@click.option(
    "--file",
    "-f",
    type=NewFile(),
    default="gateway.yaml",
    show_default=True,
    help="The file to create; an existing file is not overwritten.",
)
@click.option(
    "--add",
    is_flag=True,
    help="Add the devices to an existing file, preserving its contents and comments.",
)
@click.option(
    "--units",
    metavar="IDS",
    help="Unit IDs to try, as in 1-32,100.  [default: all on a serial line]",
)
@click.option("--mqtt", "broker", metavar="URL", help="MQTT broker for Home Assistant discovery.")
@search_timeout
@json_option
@click.pass_context
def init(
    ctx: click.Context,
    addresses: tuple[str, ...],
    file: str,
    add: bool,
    units: str | None,
    broker: str | None,
    timeout: float,
    output: Output,
) -> None:
    """Generate a gateway configuration for the devices at the given addresses.

    Devices are detected as in `heliograph modbus identify` and are never written to. Scanning all
    units of a serial line may take a minute; use --units to speed it up. Anything that could not
    be detected is noted in comments.
    """
    transports = [transport_of(ctx, address, timeout) for address in dict.fromkeys(addresses)]
    unit_ids = () if units is None else parse_units(ctx, units)
    for transport, unit in product(transports, unit_ids):
        check_unit(ctx, transport, unit)
    if broker is not None and not _BROKER_URL.fullmatch(broker):
        fix = "if the broker requires a login, set mqtt.user and mqtt.password_file in the new file"
        text = f"expected a URL like mqtt://127.0.0.1:1883, without a user or a path; {fix}"
        raise click.BadParameter(text, ctx, param_hint="--mqtt")
    if add and broker is not None:
        raise click.UsageError("--mqtt is for a new file; add the `mqtt` section manually", ctx)
    if not add and Path(file).exists():
        fix = "use --add to add devices to it, or --file to choose another name"
        raise click.UsageError(f"{file} already exists; {fix}", ctx)
    existing = load(file).devices if add else {}
    if not unit_ids:
        output.note("Looking for devices; scanning a serial line may take a minute")
    detected = asyncio.run(entries(transports, unit_ids, existing))
    if not add:
        Path(file).write_text(new_file(detected, broker), encoding="utf-8")
    elif detected.devices:
        add_devices(ctx, file, detected.devices, output)
    if output.json:
        count = len(detected.devices)
        output.document({"file": file, "devices": count, "addresses": len(transports)})
    else:
        address_count = plural(len(transports), "address", "addresses")
        noun = "new device" if add else "device"
        output.note(f"{file}: {plural(len(detected.devices), noun)} at {address_count}")
        if detected.devices and not add:
            output.note(f"Run it: heliograph gateway {file}")
    for line in detected.blanks if add else ():
        output.note(line)
    if detected.blanks and not add:
        output.note(f"See the comments in {file} for what could not be detected")
    if detected.unknown:
        ctx.exit(ExitCode.FINDINGS)


@click.command(
    epilog="""\b
Examples:
  heliograph gateway write gateway.yaml inverter power_limit=3000
  heliograph gateway write gateway.yaml inverter power_limit=0 --reason "the grid operator asks"
"""
)
@click.argument("file", type=click.Path(dir_okay=False))
@click.argument("device")
@click.argument("values", metavar="NAME=VALUE...", nargs=-1, required=True)
@click.option("--reason", default="", help="A reason to record in the log event.")
@click.option("--socket", type=click.Path(), help="Path to the gateway's command socket.")
@json_option
@click.pass_context
def write(
    ctx: click.Context,
    file: str,
    device: str,
    values: tuple[str, ...],
    reason: str,
    socket: str | None,
    output: Output,
) -> None:
    """Write values to a device through the gateway that is running with FILE.

    The write must be allowed by `writes` in FILE. The gateway's socket is next to FILE or, for a
    service, in its state directory, such as /var/lib/heliograph/gateway.socket.
    """
    pairs = assignments(values, addresses=False)
    path = command_path(Path(file)) if socket is None else Path(socket)
    message = {
        "device": device,
        "values": {name: parse_value(text) for name, text in pairs},
        "texts": dict(pairs),
        "writer": f"{_user_name()}, by heliograph gateway write",
        "reason": reason,
    }
    try:
        response = command(path, message, _WRITE_TIMEOUT_S)
    except FileNotFoundError, ConnectionRefusedError:
        # Never fall back to the service's socket, because FILE may describe other devices.
        service_socket = _SERVICE_STATE_DIRECTORY / f"{Path(file).stem}.socket"
        fix = (
            "start it with `writes` in its file, "
            f"or if it runs as a service, pass --socket {service_socket}"
        )
        output.fail(ctx, ExitCode.UNREACHABLE, f"no gateway is listening at {path}; {fix}")
    except PermissionError:
        fix = "run this command as the gateway's user or as root"
        output.fail(ctx, ExitCode.UNREACHABLE, f"permission denied for the socket {path}; {fix}")
    except TimeoutError:
        text = (
            f"the gateway did not respond within {_WRITE_TIMEOUT_S:g} s; "
            "the values may still be written, so check its log"
        )
        output.fail(ctx, ExitCode.TIMEOUT, text)
    if "error" in response:
        output.fail(ctx, ExitCode.FINDINGS, response["error"])
    if output.json:
        output.document({"device": device, **response})
        return
    rows = [(name, response["before"][name], text) for name, text in pairs]
    output.table(("name", "before", "written"), rows)


def _user_name() -> str:
    try:
        return getuser()
    except KeyError, OSError:  # a container's user often has no entry in /etc/passwd
        if sys.platform == "win32":
            raise
        return f"user {os.getuid()}"


def _validate_config(config: GatewayConfig, output: Output) -> None:
    check_export(config)
    if config.handlers is not None and config.handlers.lacking:
        # A gateway would start without these handlers and log them, but --check must fail.
        raise ConfigError(config.handlers.lacking)
    # A SunSpec device's mappings are only known once it has been read.
    schemas = [device.schema for device in config.devices.values() if device.place != "sunspec"]
    mappings = sum(len(schema.mappings) for schema in schemas)
    messages = warnings(config)
    if output.json:
        document = {"devices": sorted(config.devices), "mappings": mappings, "warnings": messages}
        output.document({**document, "mistakes": dict(config.mistakes)})
    else:
        # They don't fail the check, because a service runs it before it starts the gateway.
        for mistake in config.mistakes.values():
            output.note(f"{config.path}: mistake: {mistake}")
        for message in messages:
            output.note(f"{config.path}: warning: {message}")
        summary = f"{plural(len(config.devices), 'device')} with {plural(mappings, 'mapping')}"
        result = "no errors"
        if config.mistakes:
            result = f"{plural(len(config.mistakes), 'mistake')}, but the rest can run"
        output.note(f"{config.path}: {summary}; {result}")


def _print_summary(output: Output, instance: Gateway) -> None:
    exports: dict[str, Any] = instance.exports()
    if output.json:
        payload = {"version": JSON_VERSION, "command": "gateway", "kind": "summary"}
        output.line(json.dumps({**payload, "gateway": instance.name, "export": exports}))
        return
    for signal_name, counts in exports.items():
        dropped = sum(counts["dropped"].values())
        buffered = f", {counts['queued']} buffered on disk" if counts["queued"] else ""
        output.note(f"{signal_name}: {counts['exported']} exported, {dropped} dropped{buffered}")
