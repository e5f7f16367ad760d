# SPDX-License-Identifier: Apache-2.0
"""What a drafted catalog calls things.

The export of events that no catalog declares uses these names, too. So a draft renames nothing in
the collector.
"""

from __future__ import annotations

import re
from itertools import chain, count
from typing import TYPE_CHECKING, Final

from heliograph.catalog.new import starter
from heliograph.catalog.redaction import is_secret

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

VERSION: Final = "0.1.0"
"""The version of a drafted catalog."""

NAME: Final = re.compile(r"[a-z][a-z0-9_]*")
"""What a key must be, and each segment of an event's name."""


def catalog_name(first: str, taken: Container[str] | None = None) -> str:
    """Return the name of the catalog for events whose names have this first part.

    `taken` is as for `starter.refuse`.
    """
    name = clean(first)
    try:
        starter.refuse(name, taken)
    except ValueError:  # the name is taken
        return f"my_{name}"
    return name


def duration_metric(catalog: str, span: str) -> str:
    """Return the name of the histogram of a span's duration."""
    return clean(".".join([catalog, *span.split(".")[1:], "duration"]))


def holds_secret(key: str) -> bool:
    """Return whether a field's key suggests a secret, so that the draft marks it sensitive."""
    return is_secret(key)


def clean(name: str) -> str:
    """Return a name as OpenTelemetry wants it: without a doubled or last underscore."""
    return re.sub(r"_+(?=[._]|$)", "", name)


def candidates(name: str) -> Iterator[str]:
    """Return the name, then the same with a number behind it, for one that is not taken."""
    return chain([name], (f"{name}{number}" for number in count(2)))


def free(name: str, taken: Container[str]) -> str:
    """Return the name, with a number behind it if it is taken."""
    return next(each for each in candidates(name) if each not in taken)
