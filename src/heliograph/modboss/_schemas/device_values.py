# SPDX-License-Identifier: Apache-2.0
"""The result of a read: values by name, with the reason for each missing value."""

from __future__ import annotations

from collections.abc import Mapping as MappingOf
from typing import Any, Final

from heliograph._util.public_classes import set_module
from heliograph.modboss.errors import RefusedError, UndecodedError

_NONE: Final[MappingOf[str, Any]] = {}


@set_module("heliograph.modboss")
class Reading(dict[str, Any]):
    """A dictionary of values by name that also records why values are missing.

    It compares equal to a plain dictionary of the values. With `on_refusal="split"` or
    `on_decode_error="omit"`, names may be missing. Looking one up raises `RefusedError` or
    `UndecodedError`, which are subclasses of `KeyError` that carry the reason.

    Attributes:
        refused: Why the device rejected each name, in request order.
        undecoded: The codec's exception for each name that failed to decode, in request order.
        times: When each value was received, in seconds since the epoch. Empty if all values came
            from a single request.
    """

    __slots__ = ("refused", "times", "undecoded")
    refused: MappingOf[str, object]
    undecoded: MappingOf[str, Exception]
    times: MappingOf[str, float]

    def __init__(
        self,
        values: MappingOf[str, Any],
        refused: MappingOf[str, object] = _NONE,
        undecoded: MappingOf[str, Exception] = _NONE,
        times: MappingOf[str, float] = _NONE,
    ) -> None:
        super().__init__(values)
        self.refused = refused
        self.undecoded = undecoded
        self.times = times

    @property
    def missing(self) -> dict[str, RefusedError | UndecodedError]:
        """The error for each name that has no value."""
        if not (self.refused or self.undecoded):
            return {}
        missing: dict[str, RefusedError | UndecodedError] = {
            name: RefusedError(name, reason) for name, reason in self.refused.items()
        }
        for name, reason in self.undecoded.items():
            missing[name] = UndecodedError(name, reason)
        return missing

    def __missing__(self, name: str) -> Any:
        raise self.missing.get(name) or KeyError(name)

    def __repr__(self) -> str:
        if not (self.refused or self.undecoded):
            return dict.__repr__(self)
        undecoded = f", undecoded={self.undecoded!r}" if self.undecoded else ""
        return f"Reading({dict.__repr__(self)}, refused={self.refused!r}{undecoded})"

    def __reduce__(self) -> tuple[object, ...]:
        return Reading, (dict(self), self.refused, self.undecoded, self.times)
