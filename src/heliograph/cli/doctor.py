# SPDX-License-Identifier: Apache-2.0
"""`heliograph doctor`: diagnose the installation and a gateway's connectivity."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from heliograph.cli.exit_codes import ExitCode
from heliograph.cli.output import json_option, plural
from heliograph.cli.seconds import Seconds

if TYPE_CHECKING:
    from heliograph.apps.doctor import Finding
    from heliograph.cli.output import Output

_MARKS: Final = {"ok": "ok", "absent": "-", "failed": "FAILED"}

_EPILOG: Final = """\b
Examples:
  heliograph doctor
  heliograph doctor gateway.yaml
"""


@click.command(epilog=_EPILOG)
@click.argument("file", required=False, type=click.Path(dir_okay=False))
@click.option(
    "--timeout",
    type=Seconds(),
    default=5,
    show_default=True,
    help="Seconds to wait for each response.",
)
@json_option
@click.pass_context
def doctor(ctx: click.Context, file: str | None, timeout: float, output: Output) -> None:
    """Check versions, extras and a gateway's connectivity.

    Given a gateway configuration FILE, it contacts the collector, the devices and the peers. Each
    device is read with the gateway's settings, unless a running gateway reports on it. Exits with 1
    if a check fails and with 4 if FILE does not exist. A missing extra is not a failure.
    """
    from heliograph.apps.doctor import examine

    found: list[Finding] = []
    rows = []
    for finding in examine(file, timeout=timeout):
        found.append(finding)
        fix = "" if not finding.fix or finding.status == "ok" else f"; {finding.fix}"
        rows.append(
            (_MARKS[finding.status], finding.topic, finding.subject, f"{finding.text}{fix}")
        )
    failed = sum(each.status == "failed" for each in found)
    if output.json:
        output.document({"failed": failed, "findings": [each.document() for each in found]})
    else:
        output.table(("", "topic", "subject", "found"), rows)
        summary = plural(failed, "error") if failed else "OK"
        if unchecked := sum(each.topic == "device" and each.status == "absent" for each in found):
            summary = f"{plural(failed, 'error')}; {plural(unchecked, 'device')} not fully checked"
        output.note(summary)
    if file is not None and not Path(file).is_file():
        ctx.exit(ExitCode.UNREACHABLE)
    if failed:
        ctx.exit(ExitCode.FINDINGS)
