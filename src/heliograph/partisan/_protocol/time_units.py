# SPDX-License-Identifier: Apache-2.0
"""Converts the durations of configurations to nanoseconds."""

from __future__ import annotations

from dataclasses import fields
from datetime import timedelta
from typing import Any, Final, Self

from heliograph._util.public_classes import annotation_of

# A dataclass field has one type for its argument and its attribute. With `Any`, type checkers
# accept a `timedelta` argument, and still check uses of the attribute as an `int`.
type Nanoseconds = int | Any
"""A duration that is passed as a `timedelta` or in nanoseconds, and stored in nanoseconds."""

_MILLISECOND_NS: Final = 1_000_000


class Timed:
    """Base class for configuration dataclasses that contain durations."""

    __slots__ = ()

    def __post_init__(self) -> None:
        for name in self._duration_names():
            value = getattr(self, name)
            if isinstance(value, timedelta):
                value = value // timedelta(microseconds=1) * 1_000
                object.__setattr__(self, name, value)
            if value is not None and 0 < value < _MILLISECOND_NS:
                raise ValueError(
                    f"{type(self).__name__}.{name} is {value} nanoseconds, which is less than a"
                    " millisecond; for seconds, pass timedelta(seconds=...)"
                )

    @classmethod
    def _duration_names(cls) -> list[str]:
        declared = fields(cls)  # type: ignore[arg-type] # every subclass is a dataclass
        return [field.name for field in declared if "Nanoseconds" in annotation_of(field)]

    @classmethod
    def in_seconds(cls, **settings: Any) -> Self:
        """Create a configuration from durations given in seconds.

            ProtocolConfig.in_seconds(idle_timeout=2.5, ping_attempts=3)

        Args:
            settings: The constructor's arguments. Values other than durations are passed
                unchanged.

        Raises:
            TypeError: A setting is unknown, or a duration is neither a number nor a `timedelta`.
        """
        durations = cls._duration_names()
        for name, value in settings.items():
            if name in durations and not isinstance(value, timedelta | None):
                settings[name] = round(value * 1e9)
        return cls(**settings)
