# SPDX-License-Identifier: Apache-2.0
"""What the doctor finds, and what of the installation: versions and extras.

This needs the standard library alone.
"""

from __future__ import annotations

import platform
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from importlib.metadata import PackageNotFoundError, metadata, requires, version
from typing import Any, Final, Literal, TypeAlias

Status: TypeAlias = Literal["ok", "absent", "failed"]
"""`absent` is what may be missing: an extra that may not be needed."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that was looked at.

    Attributes:
        topic: What it belongs to: `python`, `package`, `extra`, `library`, `file`, `state`,
            `collector`, `store`, `broker`, `home assistant`, `certificate`, `device`, `peer` or
            `port`.
        subject: What it is.
        status: How it is.
        text: What was found, in a line.
        mend: How you fix it; empty if the doctor has found no problem.
    """

    topic: str
    subject: str
    status: Status
    text: str
    mend: str = ""

    def document(self) -> dict[str, Any]:
        """It as plain data."""
        return asdict(self)


def one_line(error: BaseException) -> str:
    """The text of an exception, in one line."""
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    said = " ".join(str(error).split())
    return said or type(error).__name__


_NAME: Final = "heliograph"
_OLDEST: Final = (3, 11)
# `opentelemetry-sdk<2,>=1.45; extra == 'otel'`, as wheels have it.
_REQUIREMENT: Final = re.compile(
    r"(?P<name>[A-Za-z0-9._-]+)\s*(?:\[(?P<extras>[^\]]*)\])?\s*(?P<bounds>[^;]*)"
)
_EXTRA: Final = re.compile(r"extra == ['\"](?P<extra>[^'\"]+)['\"]")
_BOUND: Final = re.compile(r"(?P<how>>=|<)\s*(?P<version>[0-9.]+)")


def versions() -> Iterator[Finding]:
    """Of Python, of this package, and of the machine."""
    found = f"{platform.python_implementation()} {platform.python_version()}"
    text = f"{found} on {platform.system()} {platform.machine()}"
    if sys.version_info[:2] >= _OLDEST:
        yield Finding("python", sys.executable, "ok", text)
    else:  # pragma: no cover - nothing of this could be imported
        oldest = ".".join(map(str, _OLDEST))
        yield Finding("python", sys.executable, "failed", text, f"use Python {oldest} or newer")
    yield Finding("package", _NAME, "ok", version(_NAME))
    known = _requirements()
    wanted = {requirement for extra in known for requirement in _flat(known, extra)}
    for name in sorted({_parse(requirement)["name"].lower() for requirement in wanted}):
        with suppress(PackageNotFoundError):
            if unfit := _unfit(name):
                fix = f'name all packages of OpenTelemetry in one pip install "{_NAME}[otel]" ...'
                text = f"{version(name)} needs {unfit[0]} {unfit[1]}, not {version(unfit[0])}"
                yield Finding("package", name, "failed", text, fix)
            else:
                yield Finding("package", name, "ok", version(name))


def _unfit(name: str) -> tuple[str, str] | None:
    """A package that an installed one needs in another version than it has, and that version.

    OpenTelemetry's SDK needs exactly one version of its API. pip leaves the SDK as it is when it
    later installs an instrumentation with an older API.
    """
    for requirement in requires(name) or ():
        exact = re.fullmatch(r"([\w.-]+)==([\w.]+)", requirement)
        if exact is not None and version(exact[1]) != exact[2]:
            return exact[1], exact[2]
    return None


def extras(requires: Mapping[str, list[str]] | None = None) -> Iterator[Finding]:
    """Of each extra, whether everything it needs is installed.

    Args:
        requires: Extra -> requirements; those of the installed package if None.
    """
    known = _requirements() if requires is None else requires
    for extra in known:
        missing = [lack for each in _flat(known, extra) if (lack := _lack(each)) is not None]
        if missing:
            fix = f'pip install "{_NAME}[{extra}]"'
            yield Finding("extra", extra, "absent", f"lacks {', '.join(missing)}", fix)
        else:
            yield Finding("extra", extra, "ok", "complete")


def _requirements() -> dict[str, list[str]]:
    """Extra -> the packages that it requires, by the installed metadata."""
    about = metadata(_NAME)
    known: dict[str, list[str]] = {extra: [] for extra in about.get_all("Provides-Extra") or ()}
    known.pop("instruments", None)  # only exists for `opentelemetry-instrument`
    for line in about.get_all("Requires-Dist") or ():
        marker = line.partition(";")[2]
        wanted = _EXTRA.search(marker)
        # The only other condition is that uvloop is not for Windows: `sys_platform != 'win32'`.
        if wanted is not None and wanted["extra"] in known and sys.platform not in marker:
            known[wanted["extra"]].append(line.partition(";")[0].strip())
    return known


def _flat(known: Mapping[str, list[str]], extra: str) -> list[str]:
    """What an extra requires, other extras of this package written out."""
    pending, seen, found = [extra], {extra}, dict[str, None]()
    while pending:
        for requirement in known.get(pending.pop(0), ()):
            parsed = _parse(requirement)
            if parsed["name"] == _NAME:
                more = [each.strip() for each in (parsed["extras"] or "").split(",")]
                pending += [each for each in more if each not in seen]
                seen.update(more)
            else:
                found[requirement] = None
    return list(found)


def _parse(requirement: str) -> re.Match[str]:
    parsed = _REQUIREMENT.fullmatch(requirement)
    assert parsed is not None, requirement
    return parsed


def _lack(requirement: str) -> str | None:
    """What of a requirement is missing, or of the wrong version; None if nothing is."""
    parsed = _parse(requirement)
    name = parsed["name"]
    try:
        has = version(name)
    except PackageNotFoundError:
        return name
    for bound in _BOUND.finditer(parsed["bounds"]):
        enough = _numbers(has) >= _numbers(bound["version"])
        if enough is (bound["how"] == "<"):
            return f"{name}{bound['how']}{bound['version']} ({has} is installed)"
    return None


def _numbers(text: str) -> tuple[int, ...]:
    """The numbers that a version begins with."""
    leading = re.match(r"[0-9]+(\.[0-9]+)*", text)
    numbers = [int(part) for part in leading[0].split(".")] if leading else []
    while numbers and not numbers[-1]:
        numbers.pop()
    return tuple(numbers)
