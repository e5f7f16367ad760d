# SPDX-License-Identifier: Apache-2.0
"""The `Finding` type, and installation checks for package versions and extras.

This module only needs the standard library.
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

from heliograph._util.aliases import alias, resolve_aliases

Status: TypeAlias = Literal["ok", "absent", "failed"]
"""`absent` marks something optional that is missing, such as an extra, or an unchecked device."""


@resolve_aliases
@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check.

    Attributes:
        topic: The category: `python`, `package`, `extra`, `library`, `file`, `state`,
            `collector`, `store`, `broker`, `home assistant`, `certificate`, `device`, `peer` or
            `port`.
        subject: The item that was checked.
        status: The outcome of the check.
        text: A one-line description of the result.
        fix: The suggested fix, or empty if there is no problem.
    """

    topic: str
    subject: str
    status: Status
    text: str
    fix: str = ""
    mend: str = alias("fix")

    def document(self) -> dict[str, Any]:
        """Return the finding as a JSON-serializable dict, in which `fix` has the key `mend`."""
        document = asdict(self)
        document["mend"] = document.pop("fix")
        return document


def one_line(error: BaseException) -> str:
    """Return an exception's message on one line."""
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    message = " ".join(str(error).split())
    return message or type(error).__name__


_DISTRIBUTION: Final = "heliograph"
_MIN_PYTHON: Final = (3, 11)
# Parses wheel metadata such as `opentelemetry-sdk<2,>=1.45; extra == 'otel'`.
_REQUIREMENT: Final = re.compile(
    r"(?P<name>[A-Za-z0-9._-]+)\s*(?:\[(?P<extras>[^\]]*)\])?\s*(?P<bounds>[^;]*)"
)
_EXTRA: Final = re.compile(r"extra == ['\"](?P<extra>[^'\"]+)['\"]")
_BOUND: Final = re.compile(r"(?P<how>>=|<)\s*(?P<version>[0-9.]+)")


def versions() -> Iterator[Finding]:
    """Report the versions of Python, heliograph and its installed dependencies."""
    found = f"{platform.python_implementation()} {platform.python_version()}"
    text = f"{found} on {platform.system()} {platform.machine()}"
    if sys.version_info[:2] >= _MIN_PYTHON:
        yield Finding("python", sys.executable, "ok", text)
    else:  # pragma: no cover - an older Python could not import this package
        oldest = ".".join(map(str, _MIN_PYTHON))
        yield Finding("python", sys.executable, "failed", text, f"use Python {oldest} or newer")
    yield Finding("package", _DISTRIBUTION, "ok", version(_DISTRIBUTION))
    known = _requirements()
    wanted = {requirement for extra in known for requirement in _expand_extra(known, extra)}
    for name in sorted({_parse(requirement)["name"].lower() for requirement in wanted}):
        with suppress(PackageNotFoundError):
            if pin := _violated_pin(name):
                command = f'pip install "{_DISTRIBUTION}[otel]" ...'
                fix = f"list all OpenTelemetry packages in one {command}"
                text = f"{version(name)} needs {pin[0]} {pin[1]}, not {version(pin[0])}"
                yield Finding("package", name, "failed", text, fix)
            else:
                yield Finding("package", name, "ok", version(name))


def _violated_pin(name: str) -> tuple[str, str] | None:
    """Return the name and required version of a package's first violated `==` pin, if any.

    The OpenTelemetry SDK pins its API version exactly. pip leaves the SDK unchanged when it later
    downgrades the API to install an instrumentation.
    """
    for requirement in requires(name) or ():
        exact = re.fullmatch(r"([\w.-]+)==([\w.]+)", requirement)
        if exact is not None and version(exact[1]) != exact[2]:
            return exact[1], exact[2]
    return None


def extras(requires: Mapping[str, list[str]] | None = None) -> Iterator[Finding]:
    """Report whether the requirements of each extra are installed.

    Args:
        requires: The requirements of each extra. Defaults to those of the installed package.
    """
    known = _requirements() if requires is None else requires
    for extra in known:
        missing = [
            problem
            for each in _expand_extra(known, extra)
            if (problem := _unsatisfied(each)) is not None
        ]
        if missing:
            fix = f'pip install "{_DISTRIBUTION}[{extra}]"'
            yield Finding("extra", extra, "absent", f"lacks {', '.join(missing)}", fix)
        else:
            yield Finding("extra", extra, "ok", "complete")


def _requirements() -> dict[str, list[str]]:
    """Return the requirements of each extra from the installed metadata."""
    about = metadata(_DISTRIBUTION)
    known: dict[str, list[str]] = {extra: [] for extra in about.get_all("Provides-Extra") or ()}
    known.pop("instruments", None)  # only exists for `opentelemetry-instrument`
    for line in about.get_all("Requires-Dist") or ():
        marker = line.partition(";")[2]
        wanted = _EXTRA.search(marker)
        # The only other marker in use is uvloop's `sys_platform != 'win32'`.
        if wanted is not None and wanted["extra"] in known and sys.platform not in marker:
            known[wanted["extra"]].append(line.partition(";")[0].strip())
    return known


def _expand_extra(known: Mapping[str, list[str]], extra: str) -> list[str]:
    """Return an extra's requirements, expanding references to heliograph's other extras."""
    pending, seen, found = [extra], {extra}, dict[str, None]()
    while pending:
        for requirement in known.get(pending.pop(0), ()):
            parsed = _parse(requirement)
            if parsed["name"] == _DISTRIBUTION:
                nested_extras = [each.strip() for each in (parsed["extras"] or "").split(",")]
                pending += [each for each in nested_extras if each not in seen]
                seen.update(nested_extras)
            else:
                found[requirement] = None
    return list(found)


def _parse(requirement: str) -> re.Match[str]:
    parsed = _REQUIREMENT.fullmatch(requirement)
    assert parsed is not None, requirement
    return parsed


def _unsatisfied(requirement: str) -> str | None:
    """Describe a missing or incompatible requirement, or return None if it is satisfied."""
    parsed = _parse(requirement)
    name = parsed["name"]
    try:
        installed = version(name)
    except PackageNotFoundError:
        return name
    for bound in _BOUND.finditer(parsed["bounds"]):
        satisfied = _version_tuple(installed) >= _version_tuple(bound["version"])
        if satisfied is (bound["how"] == "<"):
            return f"{name}{bound['how']}{bound['version']} ({installed} is installed)"
    return None


def _version_tuple(text: str) -> tuple[int, ...]:
    """Return a version's leading numeric components, without trailing zeros."""
    leading = re.match(r"[0-9]+(\.[0-9]+)*", text)
    numbers = [int(part) for part in leading[0].split(".")] if leading else []
    while numbers and not numbers[-1]:
        numbers.pop()
    return tuple(numbers)
