# SPDX-License-Identifier: Apache-2.0
"""`heliograph doctor`: diagnose the installation and a gateway's connectivity."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import Output, json_option, plural
from heliograph._cli.seconds import Seconds
lazy from heliograph.apps.doctor import Finding, examine

_MARKS: Final = {"ok": "ok", "absent": "-", "failed": "FAILED"}
_UNCHECKED_MARK: Final = "?"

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

    Given a gateway configuration FILE, it contacts the collector, the broker, the devices and the
    peers. Each device is read with the gateway's settings, unless a running gateway uses its
    address. A check that couldn't be completed is marked with "?". Exits with 1 if a check fails
    and with 4 if FILE does not exist. A missing extra is not a failure.
    """
    findings = list(examine(file, timeout=timeout))
    failed = sum(finding.status == "failed" for finding in findings)
    if output.json:
        documents = [asdict(finding) for finding in findings]
        output.document({"failed": failed, "findings": documents})
    else:
        output.table(("", "topic", "subject", "found"), map(_format_row, findings))
        output.note(_summarize(findings, failed))
    # Unlike `Path.is_file`, this doesn't raise if the directory is unreadable.
    if file is not None and not os.path.isfile(file):  # noqa: PTH113
        ctx.exit(ExitCode.UNREACHABLE)
    if failed:
        ctx.exit(ExitCode.FINDINGS)


def _format_row(finding: Finding) -> tuple[str, str, str, str]:
    mark = _MARKS[finding.status] if finding.checked else _UNCHECKED_MARK
    text = f"{finding.text}; {finding.fix}" if finding.fix else finding.text
    return mark, finding.topic, finding.subject, text


def _summarize(findings: Sequence[Finding], failed: int) -> str:
    """Return "OK" only if there is no failure, no warning and no incomplete check."""
    details = []
    if warnings := sum(finding.topic == "setting" for finding in findings):
        details.append(plural(warnings, "warning"))
    if incomplete := sum(not finding.checked for finding in findings):
        details.append(f"{plural(incomplete, 'check')} not completed")
    if not failed and not details:
        return "OK"
    return "; ".join([plural(failed, "error"), *details])
