# SPDX-License-Identifier: Apache-2.0
"""Options and helpers that select a command's target device: transport, unit ID and schema."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from collections.abc import Mapping as MappingOf
from importlib.util import find_spec
from typing import Any, Final

import click

from heliograph._cli.modbus.register_arguments import UNIT_ID, load_schema, schema_of_addresses
from heliograph._cli.seconds import Seconds
from heliograph._util.files.problems import did_you_mean, listing
from heliograph.modboss._transports import Transport
lazy from heliograph.modboss import DEFAULT_RETRY, AsyncDevice, Mapping, Schema
lazy from heliograph.modboss._transports import Serial, transport_from_url, unit_problem
lazy from heliograph.modboss.codecs._enums_and_flags import IntegerBackedCodec

SECONDS: Final = Seconds()
"""The click type of positive durations."""
_DELAY: Final = Seconds(inclusive=True, below=3600)


def require_serial() -> None:
    """Raise `ModuleNotFoundError` early if a package needed for serial lines is missing."""
    for package in ("pymodbus", "serial"):
        if find_spec(package) is None:
            raise ModuleNotFoundError(f"no {package}", name=package)


def schema_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the `--schema` option."""
    return click.option(
        "--schema",
        "-s",
        metavar="PLACE",
        help="sunspec, a profile, a file, or package.module:Class.",
    )(command)


def search_timeout(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the short `--timeout` of discovery commands, most of whose requests go unanswered."""
    return click.option(
        "--timeout",
        metavar="SECONDS",
        type=SECONDS,
        default=1.0,
        show_default=True,
        help="Response timeout.",
    )(command)


def link_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options for devices that need delays or drop idle connections.

    The command receives them as keyword arguments for `Link`.
    """
    options = (
        click.option(
            "--spacing",
            "message_spacing",
            metavar="SECONDS",
            type=_DELAY,
            help="Delay before each request.",
        ),
        click.option(
            "--connect-delay",
            metavar="SECONDS",
            type=_DELAY,
            help="Delay after connecting.",
        ),
        click.option(
            "--close-after",
            metavar="SECONDS",
            type=_DELAY,
            help="Close the connection when idle.",
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


def target_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that select the device and its timeouts, as accepted by `Target.of`."""
    options = (
        schema_option,
        click.option(
            "--unit",
            "-u",
            type=UNIT_ID,
            help="Unit ID.  [default: the schema's, or 1]",
        ),
        click.option(
            "--timeout",
            metavar="SECONDS",
            type=SECONDS,
            help="Response timeout.  [default: 3]",
        ),
        click.option(
            "--attempts",
            type=click.IntRange(1, 100),
            default=3,
            show_default=True,
            help="Attempts per request.",
        ),
        link_options,
    )
    for option in reversed(options):
        command = option(command)
    return command


@dataclasses.dataclass(frozen=True, slots=True)
class Target:
    """A device to connect to."""

    transport: Transport
    device_id: int
    attempts: int
    schema: type[Schema]
    names: tuple[str, ...]
    """The names of the selected mappings. Empty means all."""
    link: MappingOf[str, Any]
    """The timeout and the values of `link_options`."""

    @classmethod
    def of(
        cls,
        ctx: click.Context,
        url: str,
        names: Sequence[str],
        *,
        schema: str | None,
        unit: int | None,
        timeout: float | None,
        attempts: int,
        **link: Any,
    ) -> Target:
        if schema is not None:
            schema_type = _with_parts(load_schema(schema), names)
        elif names:
            schema_type = schema_of_addresses(names)
        else:
            msg = (
                "specify what to read: addresses such as holding:100:float32, or names with "
                "--schema; `heliograph modbus identify URL` suggests a schema"
            )
            raise click.UsageError(msg, ctx)
        transport, device_id = resolve_device(ctx, url, schema_type, unit, timeout)
        return cls(
            transport, device_id, attempts, schema_type, tuple(names), {"timeout": timeout, **link}
        )

    def device(self, **options: Any) -> AsyncDevice[Any]:
        """Create the device, which connects on its first request."""
        retry = dataclasses.replace(DEFAULT_RETRY, attempts=self.attempts)
        return AsyncDevice(
            self.schema, self.transport, self.device_id, **{"retry": retry, **self.link, **options}
        )

    @property
    def about(self) -> dict[str, Any]:
        """The description of the device in JSON output."""
        return {
            "url": str(self.transport),
            "unit": self.device_id,
            "schema": self.schema.schema_name,
        }


def _with_parts(schema: type[Schema], names: Sequence[str]) -> type[Schema]:
    """Extend a schema with mappings for the named flags or bit fields, like `status.running`."""
    added = []
    for name in names:
        parent, _, part = name.rpartition(".")
        mapping = None if name in schema.mappings else schema.mappings.get(parent)
        if mapping is None or not isinstance(mapping.codec, IntegerBackedCodec):
            continue
        codec = mapping.codec
        if (definition := codec.part(part)) is None:
            fix = did_you_mean(part, codec.parts(), f"there are {listing(codec.parts()) or 'none'}")
            raise click.UsageError(f"{parent} has no part {part!r}; {fix}")
        place = {"type": mapping.object_type, "address": mapping.addresses, "mode": mapping.mode}
        added.append({"name": name, **place, **definition})
    return schema.from_mappings(schema.schema_name, added, first_address=0) if added else schema


def resolve_device(
    ctx: click.Context, url: str, schema: type[Schema], unit: int | None, timeout: float | None
) -> tuple[Transport, int]:
    """Return the transport and unit ID, using the schema's port and unit ID as defaults."""
    defaults = schema.schema_settings.connection
    transport = transport_of(ctx, url, timeout, defaults.port)
    default_unit = 1 if defaults.unit is None else defaults.unit
    device_id = default_unit if unit is None else unit
    check_unit(ctx, transport, device_id)
    return transport, device_id


def transport_of(
    ctx: click.Context, url: str, timeout: float | None, port: int | None = None
) -> Transport:
    """Parse a URL argument into a transport, with `port` as the default port."""
    try:
        transport = transport_from_url(url, port)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param_hint="URL") from None
    if isinstance(transport, Serial):
        require_serial()
    return transport if timeout is None else dataclasses.replace(transport, timeout=timeout)


def check_unit(ctx: click.Context, transport: Transport, unit: int) -> None:
    """Reject a unit ID that is invalid for this transport and command."""
    if problem := unit_problem(transport, unit, written=ctx.info_name == "write"):
        raise click.BadParameter(problem, ctx, param_hint="unit")


def format_location(mapping: Mapping) -> str:
    """Format a mapping's location, such as `holding_register:100-101`."""
    first = mapping.starting_address
    last = mapping.end_address - 1
    return f"{mapping.object_type}:{first}" + (f"-{last}" if last > first else "")
