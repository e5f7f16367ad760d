# SPDX-License-Identifier: Apache-2.0
"""Finds the declared fields whose name can only mean a secret, such as `password`."""

from __future__ import annotations

from typing import Final

from heliograph._secret_patterns.urls import is_credential
from heliograph.catalog._model import FieldSpec

_TEXT_TYPES: Final = frozenset({"string", "string[]", "bytes", "bytes[]", "map", "any"})


def is_presumed_secret(field: FieldSpec) -> bool:
    """Return whether a field has a credential's name, and nothing in its declaration refutes it."""
    if field.type not in _TEXT_TYPES or field.values or field.marked_public:
        return False
    return is_credential(field.key)


def is_public_credential(field: FieldSpec) -> bool:
    """Return whether a field has a credential's name, but is marked public or is an enumeration."""
    return (field.marked_public or bool(field.values)) and is_credential(field.key)
