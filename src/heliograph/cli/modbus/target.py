# SPDX-License-Identifier: Apache-2.0
"""The device that a command is about: where it is, and what it holds."""

from __future__ import annotations

import dataclasses
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

import click

from heliograph._util.files.problems import did_you_mean, listing
from heliograph.cli.modbus.register_arguments import UNIT_ID, load_schema, schema_of_addresses
from heliograph.cli.seconds import Seconds

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from collections.abc import Mapping as MappingOf

    from heliograph.modboss import AsyncDevice, Mapping, Schema
    from heliograph.modboss.transports import Transport


SECONDS: Final = Seconds()
"""A time; leave the option out for none."""
_PAUSE: Final = Seconds(itself=True, below=3600)


def need_serial() -> None:
    """Name the package that serial lines need, before anything happens."""
    for package in ("pymodbus", "serial"):
        if find_spec(package) is None:
            raise ModuleNotFoundError(f"no {package}", name=package)


def schema_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """The option `--schema`."""
    return click.option(
        "--schema",
        "-s",
        metavar="PLACE",
        help="sunspec, a profile, a file, or package.module:Class.",
    )(command)


def search_timeout(command: Callable[..., Any]) -> Callable[..., Any]:
    """The option `--timeout` of commands that look for devices, most of which do not answer."""
    return click.option(
        "--timeout",
        metavar="SECONDS",
        type=SECONDS,
        default=1.0,
        show_default=True,
        help="How long to wait for each answer.",
    )(command)


def link_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """The options for devices that need pauses, or the connection closed.

    The command gets them as keywords that `Link` takes.
    """
    options = (
        click.option(
            "--spacing",
            "message_spacing",
            metavar="SECONDS",
            type=_PAUSE,
            help="Pause before each request.",
        ),
        click.option(
            "--connect-delay",
            metavar="SECONDS",
            type=_PAUSE,
            help="Pause after connecting.",
        ),
        click.option(
            "--close-after",
            metavar="SECONDS",
            type=_PAUSE,
            help="Close the connection when idle.",
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


def target_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """The options that choose the device, and its time-outs; `Target.of` takes them."""
    options = (
        schema_option,
        click.option(
            "--unit",
            "-u",
            type=UNIT_ID,
            help="The device's id behind that address.  [default: the schema's, or 1]",
        ),
        click.option(
            "--timeout",
            metavar="SECONDS",
            type=SECONDS,
            help="How long to wait for an answer.  [default: 3]",
        ),
        click.option(
            "--attempts",
            type=click.IntRange(1, 100),
            default=3,
            show_default=True,
            help="Attempts for each request.",
        ),
        link_options,
    )
    for option in reversed(options):
        command = option(command)
    return command


@dataclasses.dataclass(frozen=True, slots=True)
class Target:
    """A device, not connected yet."""

    transport: Transport
    device_id: int
    attempts: int
    schema: type[Schema]
    names: tuple[str, ...]
    """The mappings that the command is about; none for all."""
    link: MappingOf[str, Any]
    """What `link_options` gave."""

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
            found = _with_parts(load_schema(schema), names)
        elif names:
            found = schema_of_addresses(names)
        else:
            msg = (
                "say what to read: addresses such as holding:100:float32, or names with "
                "--schema; `heliograph modbus identify URL` says which schema fits"
            )
            raise click.UsageError(msg, ctx)
        transport, device_id = reached(ctx, url, found, unit, timeout)
        return cls(
            transport, device_id, attempts, found, tuple(names), {"timeout": timeout, **link}
        )

    def device(self, **options: Any) -> AsyncDevice[Any]:
        """The device; it connects at the first request."""
        from heliograph.modboss import DEFAULT_RETRY, AsyncDevice

        retry = dataclasses.replace(DEFAULT_RETRY, attempts=self.attempts)
        return AsyncDevice(
            self.schema, self.transport, self.device_id, **{"retry": retry, **self.link, **options}
        )

    @property
    def about(self) -> dict[str, Any]:
        """Its form in JSON."""
        return {
            "url": str(self.transport),
            "unit": self.device_id,
            "schema": self.schema.schema_name,
        }


def _with_parts(schema: type[Schema], names: Sequence[str]) -> type[Schema]:
    """The schema, and in it the parts of its values that have names such as `status.running`."""
    from heliograph.modboss.codecs.enums_and_flags import OnInteger

    added = []
    for name in names:
        whole, _, part = name.rpartition(".")
        mapping = None if name in schema.mappings else schema.mappings.get(whole)
        if mapping is None or not isinstance(mapping.codec, OnInteger):
            continue
        codec = mapping.codec
        if (definition := codec.part(part)) is None:
            fix = did_you_mean(part, codec.parts(), f"there are {listing(codec.parts()) or 'none'}")
            raise click.UsageError(f"{whole} has no part {part!r}; {fix}")
        place = {"type": mapping.object_type, "address": mapping.addresses, "mode": mapping.mode}
        added.append({"name": name, **place, **definition})
    return schema.from_mappings(schema.schema_name, added) if added else schema


def reached(
    ctx: click.Context, url: str, schema: type[Schema], unit: int | None, timeout: float | None
) -> tuple[Transport, int]:
    """Where a device is, and its id; a schema may know its port and its id."""
    usual = schema.schema_settings.connection
    transport = transport_of(ctx, url, timeout, usual.port)
    device_id = unit if unit is not None else 1 if usual.unit is None else usual.unit
    check_unit(ctx, transport, device_id)
    return transport, device_id


def transport_of(
    ctx: click.Context, url: str, timeout: float | None, port: int | None = None
) -> Transport:
    """The transport of a URL, which may leave out the port."""
    from heliograph.modboss.transports import Serial, transport_from_url

    try:
        transport = transport_from_url(url, port)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param_hint="URL") from None
    if isinstance(transport, Serial):
        need_serial()
    return transport if timeout is None else dataclasses.replace(transport, timeout=timeout)


def check_unit(ctx: click.Context, transport: Transport, unit: int) -> None:
    """Refuse what is not an id of a single device on such a transport."""
    from heliograph.modboss.transports import unit_problem

    if problem := unit_problem(transport, unit, written=ctx.info_name == "write"):
        raise click.BadParameter(problem, ctx, param_hint="unit")


def place(mapping: Mapping) -> str:
    """Where a mapping is, in one word: `holding_register:100-101`."""
    first, last = mapping.starting_address, mapping.end_address - 1
    return f"{mapping.object_type}:{first}" + (f"-{last}" if last > first else "")
