# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus import`: convert register maps and other tools' configurations."""

from __future__ import annotations

import asyncio
import dataclasses
from pathlib import Path
from typing import Any, cast, get_args

import click

from heliograph._cli.modbus.imported_values import IMPLAUSIBLE_PREFIX, UNCHECKED_PREFIX, check
from heliograph._cli.modbus.importing_devices import import_devices, print_truncated
from heliograph._cli.modbus.register_arguments import UNIT_ID
from heliograph._cli.modbus.target import SECONDS, link_options, resolve_device
from heliograph._cli.new_files import NewFile
from heliograph._cli.output import Output, json_option, plural
from heliograph._util.files.reading_and_writing import write_bytes
lazy from heliograph._tools.importers.headings import Role
lazy from heliograph._tools.importers.proposed_device_file import (
    DRAFT_NOTICE,
    UNCONFIRMED_KEY,
    WRITE_NOTICE,
    Proposal,
    propose,
)
lazy from heliograph._tools.importers.sample_rows import describe_samples
lazy from heliograph._tools.importers.sheets import TableError
lazy from heliograph._tools.importers.table_entries import Header
lazy from heliograph._tools.importers.tool_detection import CONFIG_SUFFIXES, read_configuration
lazy from heliograph._tools.importers.trial_reads import resolve_open_options
lazy from heliograph.modboss import AsyncDevice, Schema

_EPILOG = """\b
Examples:
  heliograph modbus import registers.xlsx -o inverter.yaml
  heliograph modbus import registers.xlsx 127.0.0.1:1502
  heliograph modbus import telegraf.conf -o plant --read
"""
_NO_DEVICES = (
    "has no registers; specify the file with Home Assistant's `modbus:`, ESPHome's "
    "`modbus_controller`, Telegraf's `[[inputs.modbus]]`, ThingsBoard's `slaves` or evcc's "
    "`source: modbus`"
)


def _parse_roles(
    _ctx: click.Context, _parameter: click.Parameter, assignments: tuple[str, ...]
) -> dict[str, Role]:
    choices = [role for role in get_args(Role) if role != "scale"]  # which is provisional
    roles: dict[str, Role] = {}
    for assignment in assignments:
        heading, _, role = assignment.rpartition("=")
        role = role.strip().lower()
        if not heading.strip() or role not in choices:
            raise click.BadParameter(
                f"{assignment!r} is not HEADING=ROLE; the roles are {', '.join(choices)}"
            )
        roles[heading] = cast("Role", role)
    return roles


@click.command("import", epilog=_EPILOG)
@click.argument("table", type=click.Path(dir_okay=False))
@click.argument("url", required=False)
@click.option("--sheet", "sheets", metavar="NAME", multiple=True, help="Read only this sheet.")
@click.option(
    "--column",
    "roles",
    metavar="HEADING=ROLE",
    multiple=True,
    callback=_parse_roles,
    help="Set a column's role, as in Gain=divisor.",
)
@click.option("--unit", "-u", type=UNIT_ID, help="Unit ID.")
@click.option(
    "--read",
    is_flag=True,
    help="Read the devices; report implausible values.",
)
@click.option("--timeout", metavar="SECONDS", type=SECONDS, help="Response timeout.")
@link_options
@click.option(
    "--output",
    "-o",
    "path",
    metavar="PATH",
    type=NewFile(or_directory=True),
    help="Output file, or a directory for another tool's devices.  [default: stdout]",
)
@json_option
@click.pass_context
def import_table(
    ctx: click.Context,
    /,
    table: str,
    url: str | None,
    sheets: tuple[str, ...],
    roles: dict[str, Role],
    unit: int | None,
    read: bool,
    path: str | None,
    output: Output,
    **link: Any,
) -> None:
    """Draft a device file from a vendor's register table (xlsx, csv, text).

    Reports column roles, sample rows and guesses. The draft loads once you answer its open
    questions. Given a device's URL, it reads values to find the word order and first address, but
    never writes.

    TABLE may also be a Home Assistant, ESPHome, Telegraf, ThingsBoard gateway or evcc
    configuration. Each device then gets a file and a gateway.yaml entry in --output, and is only
    read with --read. URL and --unit fill in any gaps.
    """
    try:
        configuration = read_configuration(table)
    except TableError as error:
        raise click.ClickException(str(error)) from None
    if configuration is not None:
        if roles:
            raise click.UsageError("--column only applies to register tables", ctx)
        import_devices(ctx, *configuration, url, unit, path, output, link if read else None)
        return
    try:
        proposal = propose(table, sheets, roles)
    except TableError as error:
        other = Path(table).suffix.lower() in CONFIG_SUFFIXES
        raise click.ClickException(f"{table} {_NO_DEVICES}" if other else str(error)) from None
    if read and url is None:
        raise click.UsageError("--read needs the device's URL: a register table has none", ctx)
    if path is not None:
        option = next(parameter for parameter in ctx.command.params if parameter.name == "path")
        NewFile().convert(path, option, ctx)  # a table yields one file, so reject a directory
    implausible: list[str] = []
    unchecked = ""
    if url is not None:
        transport, device_id = resolve_device(ctx, url, Schema, unit, link["timeout"])
        device = AsyncDevice(Schema, transport, device_id, **link)
        proposal = asyncio.run(_resolve_with_device(proposal, device))
        implausible, unchecked, _ = check(ctx, proposal.schema(), url, device_id, link)
    if path is not None:
        proposal = dataclasses.replace(proposal, name=Path(path).stem)
    text = proposal.dumps()
    if path is not None:
        write_bytes(path, text.encode())
    if output.json:
        output.document(
            {
                "path": path,
                "schema": proposal.name,
                "mappings": len(proposal.mappings) - len(proposal.doubtful_names),
                "guesses": list(proposal.guesses),
                "doubts": {
                    option: list(candidates) for option, candidates in proposal.open_options.items()
                },
                "unsure": proposal.review_notes,
                "commented_out": list(proposal.doubtful_names),
                "unused": list(proposal.unused),
                "tables": [
                    {
                        "sheet": header.sheet,
                        "row": header.row,
                        "columns": [column._asdict() for column in header.columns],
                    }
                    for header in proposal.headers
                ],
                "warnings": proposal.warnings,
                "left_out": list(proposal.left_out),
                **({"wrong_values": implausible} if implausible else {}),
                "file": text,
            }
        )
    elif path is None:
        output.line(text.rstrip("\n"))
    _report(output, proposal)
    print_truncated(output, IMPLAUSIBLE_PREFIX, implausible)
    if unchecked:
        output.note(f"{UNCHECKED_PREFIX}: {unchecked}")
    _print_summary(output, proposal, path)
    _print_questions(output, proposal, probed=url is not None)


def _print_summary(output: Output, proposal: Proposal, path: str | None) -> None:
    where = f" in {path}" if path is not None else ""
    count = len(proposal.mappings) - len(proposal.doubtful_names)
    output.note(f"{plural(count, 'value')}{where}. {DRAFT_NOTICE}")
    if proposal.writable_names:
        output.note(f"{WRITE_NOTICE}: {_abbreviate(proposal.writable_names)}")


def _print_questions(output: Output, proposal: Proposal, *, probed: bool) -> None:
    """Print what the user has to decide. It comes last, so that it doesn't scroll out of view."""
    for warning in proposal.warnings:
        output.note(f"Warning: {warning}")
    if proposal.warnings:
        output.note(
            "The file doesn't load until you resolve each warning, or accept them by deleting "
            f"its line `{UNCONFIRMED_KEY}`."
        )
    for question in proposal.option_questions:
        output.note(f"Uncertain: {question}")
    if proposal.open_options:
        hint = "compare a reading with the display" if probed else "a device's URL may decide it"
        output.note(
            f"The file doesn't load until you edit {' and '.join(proposal.open_options)}; {hint}."
        )
    if proposal.doubtful_names:
        names = _abbreviate(list(proposal.doubtful_names))
        output.note(f"Commented out until you check their notes and remove the `# `: {names}")


def _report(output: Output, proposal: Proposal) -> None:
    print_truncated(output, "Columns", [_format_header(header) for header in proposal.headers])
    if proposal.unused:
        output.note(f"Not used: the columns {', '.join(map(repr, proposal.unused))}")
    for sample in describe_samples(proposal):
        output.note(f"Sample: {sample}")
    for guess in proposal.guesses:
        output.note(f"Guessed: {guess}")
    names_by_doubt: dict[str, list[str]] = {}
    for name, review_note in proposal.review_notes.items():
        names_by_doubt.setdefault(review_note, []).append(name)
    print_truncated(
        output,
        "Uncertain",
        [f"{_abbreviate(names)}: {review_note}" for review_note, names in names_by_doubt.items()],
    )
    print_truncated(output, "Omitted", proposal.left_out)


def _format_header(header: Header) -> str:
    columns = [f"{column.heading!r}={'+'.join(column.roles)}" for column in header.columns]
    return f"{header.sheet}, row {header.row}: {', '.join(columns)}"


def _abbreviate(names: list[str]) -> str:
    suffix = f" and {len(names) - 3} more" if len(names) > 3 else ""
    return f"{', '.join(names[:3])}{suffix}"


async def _resolve_with_device(proposal: Proposal, device: AsyncDevice[Any]) -> Proposal:
    async with device:
        return await resolve_open_options(proposal, device)
