# SPDX-License-Identifier: Apache-2.0
"""What the lint rules for attributes, events and metrics have in common."""

from __future__ import annotations

import re
from typing import Final

from heliograph._util.files.problems import Where
from heliograph.catalog._model import FieldSpec

type RawFinding = tuple[str, str, str, Where | None]
"""A finding as (rule, subject, message, location)."""

# Lowercase, starting with a letter, without repeated or trailing delimiters.
VALID_NAME: Final = re.compile(r"[a-z][a-z0-9]*(?:[._][a-z0-9]+)*")

_STABILITIES: Final = ("development", "alpha", "beta", "release_candidate", "stable")
"""Least stable first."""


def describe_invalid_name(noun: str, name: str) -> str:
    """Return the message for a name that doesn't match `VALID_NAME`, with a valid spelling."""
    fixed = re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", name).lower()
    fixed = re.sub(r"[^a-z0-9._]+", "_", fixed)
    fixed = re.sub(r"[._]*\.[._]*", ".", fixed)
    fixed = re.sub(r"_+", "_", fixed).strip("._").lstrip("0123456789._")
    fix = f"; try {fixed!r}" if fixed and VALID_NAME.fullmatch(fixed) else ""
    return (
        f"{noun} name {name!r} violates OpenTelemetry's naming rules: expected lowercase words "
        f"joined by single dots or underscores, starting with a letter{fix}"
    )


def is_more_stable(stability: str, field: FieldSpec) -> bool:
    """Return whether an entry promises more stability than one of its fields."""
    return _STABILITIES.index(stability) > _STABILITIES.index(field.stability)
