# SPDX-License-Identifier: Apache-2.0
"""Finds the profiles, which are ordinary device files in folders of their makers."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.files.problems import did_you_mean

if TYPE_CHECKING:
    from heliograph.modboss.schemas.schema import Schema

_FOLDER: Final = Path(__file__).parent
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]*/[a-z0-9][a-z0-9.-]*")


@dataclass(frozen=True, slots=True)
class Profile:
    """A device file that comes with heliograph.

    Attributes:
        name: Maker and model, as in `eastron/sdm630`.
        path: The file.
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
        return str(self._about("device", self.name))

    @property
    def kind(self) -> str:
        """What it is: `meter`, `inverter`, `battery` or `system`."""
        return str(self._about("kind", ""))

    @property
    def also(self) -> tuple[str, ...]:
        """Other names that the profile goes by."""
        return tuple(self._about("also", ()))

    @property
    def sources(self) -> tuple[str, ...]:
        """Where the registers are from."""
        return tuple(self._about("sources", ()))

    @property
    def tried_on(self) -> str | None:
        """The device whose registers it was tried on; None if it was not tried on any."""
        found: str | None = self._about("tried_on", None)
        return found

    @property
    def doubts(self) -> tuple[str, ...]:
        """What to know before it is used, and what is not certain."""
        return tuple(self._about("doubts", ()))

    def _about(self, key: str, default: Any) -> Any:
        found = self.schema.schema_settings.about.get(key)
        return default if found is None else found


@cache
def _read(path: Path, name: str) -> type[Schema]:
    from heliograph.modboss.schemas.schema import Schema

    return Schema.from_file(path, name=name)


@cache
def _names() -> tuple[str, ...]:
    files = _FOLDER.glob("*/*.yaml")
    return tuple(sorted(f"{each.parent.name}/{each.stem}" for each in files))


def profiles(word: str = "") -> list[Profile]:
    """Give the profiles that a word is about: a name, a part of one, or a kind."""
    found = [Profile(name, _FOLDER / f"{name}.yaml") for name in _names()]
    if not word:
        return found
    word = word.lower()
    exact = [each for each in found if word in {each.name, *each.also}]
    return exact or [
        each
        for each in found
        if word == each.kind
        or any(word in text.lower() for text in (each.name, each.device, *each.also))
    ]


def profile(name: str) -> Profile:
    """Give the profile of a name.

    Raises:
        LookupError: There is none.
    """
    if name in _names():
        return Profile(name, _FOLDER / f"{name}.yaml")
    for each in profiles():  # it may be the name of a sister
        if name in each.also:
            return each
    fix = did_you_mean(name, _names(), "`heliograph modbus profiles` lists them")
    raise LookupError(f"there is no profile {name!r}; {fix}")


def nearest(word: str) -> str:
    """Say which makers and models are written like a word; empty if none is."""
    return did_you_mean(word.lower(), sorted({part for n in _names() for part in n.split("/")}))


def named_schema(name: str) -> type[Schema] | None:
    """Give the schema that goes by a name: `sunspec`, or that of a profile.

    Returns:
        None if the text is no such name, but that of a file, or of a class.

    Raises:
        LookupError: It looks like the name of a profile, and there is none.
    """
    if "." in name or ":" in name:
        return None
    word = name.lower()
    if word == "sunspec":
        from heliograph.modboss.sunspec import SunSpec

        return SunSpec
    if _NAME.fullmatch(word):
        return profile(word).schema
    # A model without its maker, or a slip of the pen.
    near = " or ".join(repr(each.name) for each in profiles(word)[:3])
    if fix := f"did you mean {near}?" if near else did_you_mean(word, ["sunspec", *_names()]):
        raise LookupError(f"there is no profile {name!r}; {fix}")
    return None


_BEGIN = """# Devices with a profile

[Read a device by its name](../how-to/devices-by-name.md) shows how to use these names.
Devices with SunSpec need no profile. Is yours missing? [Add it](../how-to/add-your-device.md).

This page is made from the profiles: `make generated` writes it.

| profile | device | tried on | values |
| --- | --- | --- | --- |
"""
_DOUBTS = """
## What to know

What sources disagree about, and what a device needs.
"""


def format_reference() -> str:
    """Give the page `docs/reference/profiles.md`."""
    found = profiles()
    page = _BEGIN
    for each in found:
        names = ", ".join(f"`{name}`" for name in (each.name, *each.also))
        tried = each.tried_on or "not tried on a device"
        page += f"| {names} | {each.device} | {tried} | {len(each.schema.mappings)} |\n"
    page += _DOUBTS
    for each in found:
        if each.doubts:
            page += f"\n### {each.device}\n\n"
            page += "".join(f"- {doubt}.\n" for doubt in each.doubts)
    return page
