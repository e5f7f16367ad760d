# SPDX-License-Identifier: Apache-2.0
"""Naming rules for new catalogs, and for events that no catalog declares.

Undeclared events are exported under the same names, so adopting a draft doesn't rename anything in
the backend.
"""

from __future__ import annotations

import keyword
import re
from collections.abc import Container, Iterator
from itertools import chain, count
from typing import Final

from heliograph._secret_patterns.urls import is_secret
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.catalog._find import installed
from heliograph.catalog._mapping import semconv

VERSION: Final = "0.1.0"
"""The version of a drafted catalog."""

NAME: Final = re.compile(r"[a-z][a-z0-9_]*")
"""The syntax of a field key, and of each segment of an event name."""

_CATALOG_NAME: Final = lazy_pattern(r"[a-z][a-z0-9]*(?:_[a-z0-9]+)*")


def catalog_name(first: str, used_names: Container[str] | None = None) -> str:
    """Return the catalog name for events whose first name segment is `first`.

    `used_names` is as for `validate_name`.
    """
    name = clean(first)
    try:
        validate_name(name, used_names)
    except ValueError:  # the name is reserved or already in use
        return f"my_{name}"
    return name


def duration_metric(catalog: str, span: str) -> str:
    """Return the name of a span's duration histogram."""
    return clean(".".join([catalog, *span.split(".")[1:], "duration"]))


def holds_secret(key: str) -> bool:
    """Return whether a field's key suggests a secret, so that the draft marks it sensitive."""
    return is_secret(key)


def clean(name: str) -> str:
    """Remove repeated and trailing underscores, which OpenTelemetry's naming rules forbid."""
    return re.sub(r"_+(?=[._]|$)", "", name)


def candidates(name: str) -> Iterator[str]:
    """Yield `name`, `name2`, `name3` and so on."""
    return chain([name], (f"{name}{number}" for number in count(2)))


def unique_name(name: str, used_names: Container[str]) -> str:
    """Return `name`, with a numeric suffix if necessary to make it unique."""
    return next(candidate for candidate in candidates(name) if candidate not in used_names)


def validate_name(name: str, used_names: Container[str] | None = None) -> None:
    """Raise `ValueError` if `name` can't be used for a new catalog.

    `used_names` holds the names of the installed catalogs. If it is None they are looked up, which
    takes about 40 ms.
    """
    if not _CATALOG_NAME.fullmatch(name):
        fixed = re.sub(r"[^a-z0-9]+", "_", name.lower()).strip("_").lstrip("0123456789_")
        fix = f"; try {fixed!r}" if fixed else ""
        msg = (
            f"invalid catalog name {name!r}: expected lowercase letters, digits and single "
            f"underscores, starting with a letter{fix}"
        )
        raise ValueError(msg)
    if keyword.iskeyword(name):
        msg = f"invalid catalog name {name!r}: it is a Python keyword; try 'my_{name}'"
        raise ValueError(msg)
    if name in semconv.load().namespaces:
        msg = (
            f"invalid catalog name {name!r}: OpenTelemetry's semantic conventions reserve "
            f"{name}.*; try 'my_{name}'"
        )
        raise ValueError(msg)
    if name in (installed() if used_names is None else used_names):
        msg = (
            f"invalid catalog name {name!r}: a catalog with that name is already installed; "
            f"try 'my_{name}'"
        )
        raise ValueError(msg)
