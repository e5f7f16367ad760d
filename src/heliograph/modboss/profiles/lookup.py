# SPDX-License-Identifier: Apache-2.0
"""Profile lookup. Profiles are ordinary device files, stored in one directory per vendor."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.aliases import alias
from heliograph._util.files.problems import did_you_mean

if TYPE_CHECKING:
    from heliograph.modboss.schemas.schema import Schema

_PROFILES_DIR: Final = Path(__file__).parent
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]*/[a-z0-9][a-z0-9.-]*")


@dataclass(frozen=True, slots=True)
class Profile:
    """A device file that is bundled with heliograph.

    Attributes:
        name: The vendor and model, as in `eastron/sdm630`.
        path: The path of the file.
    """

    name: str
    path: Path

    also: tuple[str, ...] = alias("aliases")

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
        # `also` is the former name of the key.
        return tuple(self._about_entry("aliases", self._about_entry("also", ())))

    @property
    def sources(self) -> tuple[str, ...]:
        """The sources of the register map."""
        return tuple(self._about_entry("sources", ()))

    @property
    def tried_on(self) -> str | None:
        """The device whose register values the profile was tested against, or None if untested."""
        found: str | None = self._about_entry("tried_on", None)
        return found

    @property
    def doubts(self) -> tuple[str, ...]:
        """Caveats: prerequisites and known uncertainties."""
        return tuple(self._about_entry("doubts", ()))

    def _about_entry(self, key: str, default: Any) -> Any:
        found = self.schema.schema_settings.about.get(key)
        return default if found is None else found


@cache
def _read(path: Path, name: str) -> type[Schema]:
    from heliograph.modboss.schemas.schema import Schema

    return Schema.from_file(path, name=name)


@cache
def _list_profile_names() -> tuple[str, ...]:
    files = _PROFILES_DIR.glob("*/*.yaml")
    return tuple(sorted(f"{each.parent.name}/{each.stem}" for each in files))


def profiles(word: str = "") -> list[Profile]:
    """Return the profiles that match a name, part of a name, or a category; by default, all."""
    found = [Profile(name, _PROFILES_DIR / f"{name}.yaml") for name in _list_profile_names()]
    if not word:
        return found
    word = word.lower()
    exact = [each for each in found if word in {each.name, *each.aliases}]
    return exact or [
        each
        for each in found
        if word == each.kind
        or any(word in text.lower() for text in (each.name, each.device, *each.aliases))
    ]


def profile(name: str) -> Profile:
    """Return the profile with this name or alias.

    Raises:
        LookupError: There is no such profile.
    """
    if name in _list_profile_names():
        return Profile(name, _PROFILES_DIR / f"{name}.yaml")
    for each in profiles():  # it may be an alias
        if name in each.aliases:
            return each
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
        from heliograph.modboss.sunspec import SunSpec

        return SunSpec
    if _NAME.fullmatch(word):
        return profile(word).schema
    # It may be a model without its vendor, or a typo.
    suggestions = " or ".join(repr(each.name) for each in profiles(word)[:3])
    if (
        fix := f"did you mean {suggestions}?"
        if suggestions
        else did_you_mean(word, ["sunspec", *_list_profile_names()])
    ):
        raise LookupError(f"there is no profile {name!r}; {fix}")
    return None


_PAGE_HEADER = """# Devices with a profile

[Schemas, profiles and SunSpec](../modbus/schemas.md#profiles) explains how to use these names.
SunSpec devices don't need a profile. If your device is missing,
[add it](../modbus/schemas.md#contributing-a-profile).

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
    found = profiles()
    page = _PAGE_HEADER
    for each in found:
        names = ", ".join(f"`{name}`" for name in (each.name, *each.aliases))
        tested_on = each.tried_on or "not tested on a device"
        page += f"| {names} | {each.device} | {tested_on} | {len(each.schema.mappings)} |\n"
    page += _CAVEATS_HEADER
    for each in found:
        if each.doubts:
            page += f"\n### {each.device}\n\n"
            page += "".join(f"- {caveat}.\n" for caveat in each.doubts)
    return page
