# SPDX-License-Identifier: Apache-2.0
"""Profile lookup. Profiles are ordinary device files, stored in one directory per vendor."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

from heliograph._util.files.problems import did_you_mean
from heliograph._util.public_classes import set_module
lazy from heliograph.modboss._schemas.schema import Schema
lazy from heliograph.modboss.sunspec import SunSpec

_PROFILES_DIR: Final = Path(__file__).parent
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]*/[a-z0-9][a-z0-9.-]*")


@set_module("heliograph.modboss.profiles")
@dataclass(frozen=True, slots=True)
class Profile:
    """A device file that is bundled with heliograph.

    Attributes:
        name: The vendor and model, as in `eastron/sdm630`.
        path: The path of the file.
    """

    name: str
    path: Path

    @property
    def schema(self) -> type[Schema]:
        """The schema that the file describes."""
        return _read(self.path, self.name)

    @property
    def device(self) -> str:
        """The device's full name."""
        return str(self._about_entry("device", self.name))

    @property
    def kind(self) -> str:
        """The device category: `meter`, `inverter`, `battery` or `system`."""
        return str(self._about_entry("kind", ""))

    @property
    def aliases(self) -> tuple[str, ...]:
        """Other names of the profile, for devices that have the same register map."""
        return tuple(self._about_entry("aliases", ()))

    @property
    def sources(self) -> tuple[str, ...]:
        """The sources of the register map."""
        return tuple(self._about_entry("sources", ()))

    @property
    def tried_on(self) -> str | None:
        """The device whose register values the profile was tested against, or None if untested."""
        device: str | None = self._about_entry("tried_on", None)
        return device

    @property
    def doubts(self) -> tuple[str, ...]:
        """Caveats: prerequisites and known uncertainties."""
        return tuple(self._about_entry("doubts", ()))

    def _about_entry(self, key: str, default: Any) -> Any:
        value = self.schema.schema_settings.about.get(key)
        return default if value is None else value


@cache
def _read(path: Path, name: str) -> type[Schema]:
    return Schema.from_file(path, name=name)


@cache
def _list_profile_names() -> tuple[str, ...]:
    files = _PROFILES_DIR.glob("*/*.yaml")
    return tuple(sorted(f"{path.parent.name}/{path.stem}" for path in files))


def profiles(word: str = "") -> list[Profile]:
    """Return the profiles that match a name, part of a name, or a category; by default, all."""
    bundled = [Profile(name, _PROFILES_DIR / f"{name}.yaml") for name in _list_profile_names()]
    if not word:
        return bundled
    word = word.lower()
    exact = [candidate for candidate in bundled if word in {candidate.name, *candidate.aliases}]
    return exact or [
        candidate
        for candidate in bundled
        if word == candidate.kind
        or any(
            word in text.lower() for text in (candidate.name, candidate.device, *candidate.aliases)
        )
    ]


def profile(name: str) -> Profile:
    """Return the profile with this name or alias.

    Raises:
        LookupError: There is no such profile.
    """
    if name in _list_profile_names():
        return Profile(name, _PROFILES_DIR / f"{name}.yaml")
    for candidate in profiles():  # it may be an alias
        if name in candidate.aliases:
            return candidate
    fix = did_you_mean(name, _list_profile_names(), "`heliograph modbus profiles` lists them")
    raise LookupError(f"there is no profile {name!r}; {fix}")


def nearest(word: str) -> str:
    """Return a hint with similarly spelled vendors and models, or an empty string."""
    return did_you_mean(
        word.lower(), sorted({part for n in _list_profile_names() for part in n.split("/")})
    )


def named_schema(name: str) -> type[Schema] | None:
    """Return a built-in schema by name: `sunspec`, or the name of a profile.

    Returns:
        The schema, or None if `name` appears to refer to a file or a class.

    Raises:
        LookupError: `name` resembles a profile name, but no such profile exists.
    """
    if "." in name or ":" in name:
        return None
    word = name.lower()
    if word == "sunspec":
        return SunSpec
    if _NAME.fullmatch(word):
        return profile(word).schema
    # It may be a model without its vendor, or a typo.
    suggestions = " or ".join(repr(match.name) for match in profiles(word)[:3])
    if suggestions:
        fix = f"did you mean {suggestions}?"
    else:
        fix = did_you_mean(word, ["sunspec", *_list_profile_names()])
    if fix:
        raise LookupError(f"there is no profile {name!r}; {fix}")
    return None


_PAGE_HEADER = """# Devices with a profile

[Schemas, profiles and SunSpec](../modbus/schemas.md#profiles) explains how to use these names.
SunSpec devices don't need a profile. If your device is missing,
[add it](../contributing/profiles.md).

This page is generated from the profiles by `make generated`.

| profile | device | tested against | values |
| --- | --- | --- | --- |
"""
_CAVEATS_HEADER = """
## Caveats

Device prerequisites, and points on which the sources disagree.
"""


def format_reference() -> str:
    """Return the Markdown for `docs/reference/profiles.md`."""
    bundled = profiles()
    page = _PAGE_HEADER
    for entry in bundled:
        names = ", ".join(f"`{name}`" for name in (entry.name, *entry.aliases))
        tested_on = entry.tried_on or "not tested on a device"
        page += f"| {names} | {entry.device} | {tested_on} | {len(entry.schema.mappings)} |\n"
    page += _CAVEATS_HEADER
    for entry in bundled:
        if entry.doubts:
            page += f"\n### {entry.device}\n\n"
            page += "".join(f"- {caveat}.\n" for caveat in entry.doubts)
    return page
