# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus profiles`: list and show the built-in device profiles."""

from __future__ import annotations

import dataclasses
from typing import Any

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.modbus.target import format_location
from heliograph._cli.output import Output, json_option, plural
lazy from heliograph.modboss.profiles import Profile
lazy from heliograph.modboss.profiles import profiles as find
lazy from heliograph.modboss.profiles._lookup import nearest

_UNTESTED = "not tested on a device"
_EPILOG = """\b
Examples:
  heliograph modbus profiles meter
  heliograph modbus profiles eastron/sdm630
"""


@click.command(epilog=_EPILOG)
@click.argument("word", required=False, default="")
@json_option
@click.pass_context
def profiles(ctx: click.Context, word: str, output: Output) -> None:
    """List the built-in device profiles, or show the one that matches WORD.

    WORD may be part of a name, or a kind of device: meter, inverter or battery.
    """
    matches = find(word)
    if output.json:
        output.document({"profiles": [_as_json(profile) for profile in matches]})
    elif len(matches) == 1:
        _show(output, matches[0])
    else:
        rows = [
            (profile.name, profile.device, profile.tried_on or _UNTESTED) for profile in matches
        ]
        output.table(("profile", "device", "tried on"), rows)
    if matches:
        count = plural(len(matches), "profile")
        output.note(f"{count}; devices with SunSpec need none: use -s sunspec")
    else:
        fix = nearest(word) or (
            "if the device supports SunSpec, use -s sunspec; otherwise `heliograph modbus import` "
            "generates a device file from its register table"
        )
        output.note(f"No profile matches {word!r}; {fix}")
        ctx.exit(ExitCode.FINDINGS)


def _connection(profile: Profile) -> dict[str, Any]:
    connection = dataclasses.asdict(profile.schema.schema_settings.connection)
    return {name: value for name, value in connection.items() if value is not None}


def _show(output: Output, profile: Profile) -> None:
    connection = ", ".join(f"{name} {value}" for name, value in _connection(profile).items())
    rows = [
        ("profile", profile.name),
        *[("alias", name) for name in profile.aliases],
        ("device", profile.device),
        ("tried on", profile.tried_on or _UNTESTED),
        ("connection", connection or "as usual"),
        *[("doubt", text) for text in profile.doubts],
        *[("source", text) for text in profile.sources],
    ]
    output.table(("about", ""), rows)
    output.line()
    output.table(
        ("name", "unit", "where"),
        [
            (name, mapping.unit or "", format_location(mapping))
            for name, mapping in profile.schema.mappings.items()
        ],
    )


def _as_json(profile: Profile) -> dict[str, Any]:
    return {
        "name": profile.name,
        "aliases": list(profile.aliases),
        "device": profile.device,
        "kind": profile.kind,
        "tried_on": profile.tried_on,
        "sources": list(profile.sources),
        "doubts": list(profile.doubts),
        "connection": _connection(profile),
        "path": str(profile.path),
        "values": [
            {"name": name, "unit": mapping.unit, "where": format_location(mapping)}
            for name, mapping in profile.schema.mappings.items()
        ],
    }
