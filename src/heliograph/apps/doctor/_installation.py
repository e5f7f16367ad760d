# SPDX-License-Identifier: Apache-2.0
"""Checks the versions of the installed packages, and which extras are complete.

This module only needs the standard library.
"""

from __future__ import annotations

import platform
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from importlib.metadata import metadata, requires, version
from typing import Final

from heliograph._util.distributions import installed_version
from heliograph._util.import_errors import install_hint
from heliograph.apps.doctor._findings import Finding

_DISTRIBUTION: Final = "heliograph"
# Parses wheel metadata such as `opentelemetry-sdk<2,>=1.45; extra == 'otel'`.
_REQUIREMENT: Final = re.compile(
    r"(?P<name>[A-Za-z0-9._-]+)\s*(?:\[(?P<extras>[^\]]*)\])?\s*(?P<bounds>[^;]*)"
)
_EXTRA: Final = re.compile(r"extra == ['\"](?P<extra>[^'\"]+)['\"]")
_BOUND: Final = re.compile(r"(?P<operator>>=|<)\s*(?P<version>[0-9.]+)")
_PIN: Final = re.compile(r"(?P<name>[\w.-]+)==(?P<version>[\w.]+)")


def versions() -> Iterator[Finding]:
    """Report the versions of Python, heliograph and its installed dependencies."""
    interpreter = f"{platform.python_implementation()} {platform.python_version()}"
    text = f"{interpreter} on {platform.system()} {platform.machine()}"
    yield Finding("python", sys.executable, "ok", text)
    yield Finding("package", _DISTRIBUTION, "ok", version(_DISTRIBUTION))

    by_extra = _read_requirements()
    by_package: dict[str, list[str]] = {}
    for extra in by_extra:
        for requirement in _expand_extra(by_extra, extra):
            by_package.setdefault(_parse(requirement)["name"].lower(), []).append(requirement)
    for name, requirements in sorted(by_package.items()):
        if (installed := installed_version(name)) is not None:
            yield _check_package(name, installed, requirements)


def _check_package(name: str, installed: str, requirements: Iterable[str]) -> Finding:
    # The OpenTelemetry SDK pins its API version exactly. pip leaves the SDK unchanged when it later
    # downgrades the API to install an instrumentation.
    for requirement in requires(name) or ():
        pin = _PIN.fullmatch(requirement)
        if pin is None or (actual := installed_version(pin["name"])) == pin["version"]:
            continue
        mismatch = "which is not installed" if actual is None else f"not {actual}"
        text = f"{installed} needs {pin['name']} {pin['version']}, {mismatch}"
        fix = f"list all OpenTelemetry packages in one command: {install_hint('otel')}"
        return Finding("package", name, "failed", text, fix)
    for requirement in requirements:
        if _describe_unsatisfied(requirement) is not None:
            # The package may belong to an extra that isn't in use, so this is not a failure.
            text = f"{installed} is not supported"
            return Finding("package", name, "absent", text, f'pip install "{requirement}"')
    return Finding("package", name, "ok", installed)


def extras(requires: Mapping[str, list[str]] | None = None) -> Iterator[Finding]:
    """Report whether the requirements of each extra are installed.

    Args:
        requires: The requirements of each extra. Defaults to those of the installed package.
    """
    by_extra = _read_requirements() if requires is None else requires
    for extra in by_extra:
        problems = map(_describe_unsatisfied, _expand_extra(by_extra, extra))
        missing = [problem for problem in problems if problem is not None]
        if missing:
            fix = install_hint(extra)
            yield Finding("extra", extra, "absent", f"lacks {', '.join(missing)}", fix)
        else:
            yield Finding("extra", extra, "ok", "complete")


def _read_requirements() -> dict[str, list[str]]:
    """Return the requirements of each extra from the installed metadata."""
    fields = metadata(_DISTRIBUTION)
    by_extra: dict[str, list[str]] = {name: [] for name in fields.get_all("Provides-Extra") or ()}
    by_extra.pop("instruments", None)  # only exists for `opentelemetry-instrument`
    for line in fields.get_all("Requires-Dist") or ():
        requirement, _, marker = line.partition(";")
        match = _EXTRA.search(marker)
        # The only other marker in use is uvloop's `sys_platform != 'win32'`.
        if match is not None and match["extra"] in by_extra and sys.platform not in marker:
            by_extra[match["extra"]].append(requirement.strip())
    return by_extra


def _expand_extra(by_extra: Mapping[str, list[str]], extra: str) -> list[str]:
    """Return an extra's requirements, expanding references to heliograph's other extras."""
    pending = [extra]
    seen = {extra}
    requirements = []
    while pending:
        for requirement in by_extra.get(pending.pop(0), ()):
            parsed = _parse(requirement)
            if parsed["name"] == _DISTRIBUTION:
                nested_extras = [name.strip() for name in (parsed["extras"] or "").split(",")]
                pending += [name for name in nested_extras if name not in seen]
                seen.update(nested_extras)
            else:
                requirements.append(requirement)
    return list(dict.fromkeys(requirements))


def _parse(requirement: str) -> re.Match[str]:
    parsed = _REQUIREMENT.fullmatch(requirement)
    assert parsed is not None, requirement
    return parsed


def _describe_unsatisfied(requirement: str) -> str | None:
    """Describe a missing or incompatible requirement, or return None if it is satisfied."""
    parsed = _parse(requirement)
    name = parsed["name"]
    installed = installed_version(name)
    if installed is None:
        return name
    for bound in _BOUND.finditer(parsed["bounds"]):
        is_older = _version_tuple(installed) < _version_tuple(bound["version"])
        satisfied = is_older if bound["operator"] == "<" else not is_older
        if not satisfied:
            return f"{name}{bound['operator']}{bound['version']} ({installed} is installed)"
    return None


def _version_tuple(text: str) -> tuple[int, ...]:
    """Return a version's leading numeric components, without trailing zeros."""
    leading = re.match(r"[0-9]+(\.[0-9]+)*", text)
    numbers = [int(part) for part in leading[0].split(".")] if leading else []
    while numbers and not numbers[-1]:
        numbers.pop()
    return tuple(numbers)
