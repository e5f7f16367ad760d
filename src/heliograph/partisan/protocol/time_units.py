# SPDX-License-Identifier: Apache-2.0
"""Converts the times of configurations from seconds to nanoseconds."""

from __future__ import annotations

from dataclasses import fields
from typing import Any, Self, TypeAlias

from heliograph._util.aliases import Alias

Nanoseconds: TypeAlias = int
"""Marks the settings that `Timed.in_seconds` takes in seconds."""


class Timed:
    """Base class for configuration dataclasses that contain durations."""

    __slots__ = ()

    @classmethod
    def in_seconds(cls, **settings: Any) -> Self:
        """Create a configuration from durations given in seconds.

            ProtocolConfig.in_seconds(idle_timeout=2.5, ping_attempts=3)

        Args:
            settings: The constructor's arguments. Values other than durations are passed
                unchanged.

        Raises:
            TypeError: A setting is unknown, or a duration is not a number.
        """
        declared = fields(cls)  # type: ignore[arg-type] # every subclass is a dataclass
        durations = {field.name for field in declared if "Nanoseconds" in str(field.type)}
        for name in settings:
            member = getattr(cls, name, None)
            if isinstance(member, Alias) and member.current_name in durations:
                durations.add(name)
        return cls(
            **{
                name: round(value * 1e9) if name in durations and value is not None else value
                for name, value in settings.items()
            }
        )
