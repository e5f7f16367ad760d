# SPDX-License-Identifier: Apache-2.0
"""Exceptions for an invalid configuration of the bridge."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from heliograph._util.records import FrozenRecord

__all__ = [
    "ConfigurationError",
    "Fault",
]


@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Fault(FrozenRecord):
    """One error in a configuration.

    Attributes:
        name: The environment variable or argument.
        problem: What is wrong with it, including its value unless that is secret.
        fix: How to fix it.
    """

    name: str
    problem: str
    fix: str

    def __str__(self) -> str:
        return f"{self.name} {self.problem}; {self.fix}"


class ConfigurationError(ValueError):
    """The configuration is invalid, so no bridge was started.

    Attributes:
        faults: All errors that were found.
    """

    faults: tuple[Fault, ...]

    def __init__(self, faults: Sequence[Fault]) -> None:
        self.faults = tuple(faults)
        listed = [str(fault) for fault in self.faults]
        noun = "error" if len(listed) == 1 else "errors"
        super().__init__("\n".join([f"{len(listed)} {noun} in the configuration", *listed]))

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.faults,), vars(self)
