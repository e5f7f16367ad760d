# SPDX-License-Identifier: Apache-2.0
"""Converts the names that an application chooses, such as topics and channels, to atoms."""

from __future__ import annotations

from enum import Enum

from heliograph.erlang._terms import Atom


def name_to_atom(name: str) -> Atom:
    """Return a name's atom. A string enum member stands for its value, not for `Topic.NEWS`.

    Raises:
        ValueError: Peers would decode the atom as a boolean.
    """
    atom = Atom(name.value if isinstance(name, Enum) and isinstance(name, str) else name)
    if atom in {"true", "false"}:
        raise ValueError(f"the name '{atom}' would reach peers as a boolean; choose another name")
    return atom
