# SPDX-License-Identifier: Apache-2.0
"""Convert event names between lists of atoms on the node and dotted strings in Python.

An Elixir module name is a single atom that contains dots, so the Elixir event
`[Bakery.Oven, :baked]` becomes `Elixir.Bakery.Oven.baked`.
"""

from __future__ import annotations

import re
from typing import Final
from unicodedata import normalize

from heliograph.erlang import Atom, Term

__all__ = ["atoms_of", "dotted_name", "for_catalog"]

_ATOM_PATTERN: Final = re.compile(r"Elixir(?:\.(?!Elixir\b)[A-Z][^.]*)+|[^.]+")
_CAMEL_CASE_BOUNDARY: Final = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")


def dotted_name(event: Term) -> str:
    """Convert a list of atoms to a dotted event name."""
    parts = event if isinstance(event, list) else [event]
    # The atoms `true` and `false` are decoded as booleans.
    return ".".join(str(part).lower() if isinstance(part, bool) else str(part) for part in parts)


def atoms_of(name: str) -> list[Atom]:
    """Convert a dotted event name to the list of atoms that the node uses."""
    return [Atom(part) for part in _ATOM_PATTERN.findall(name)]


def for_catalog(name: str) -> str:
    """Normalize the name of a node's event so that it is valid in a catalog.

    `Elixir.BakeryWeb.Oven.baked!` becomes `bakery_web.oven.baked`.
    """
    plain = (
        normalize("NFKD", _CAMEL_CASE_BOUNDARY.sub("_", name).casefold())
        .encode("ascii", "ignore")
        .decode()
    )
    parts = [re.sub(r"[^a-z0-9]+", "_", part).strip("_") for part in plain.split(".")]
    named = [part if part[:1].isalpha() else f"n{part}" for part in parts if part != "elixir"]
    return ".".join(named)
