# SPDX-License-Identifier: Apache-2.0
"""Decorators that declare which notifications a script should cause."""

from collections.abc import Callable
from typing import NamedTuple

SERVICE_DOWN = "is down.*service=cold"


class Situation(NamedTuple):
    script: Callable
    title_pattern: str | None = None
    within_minutes: int = 0
    known_gap: str | None = None
    exact_titles: tuple[str, ...] | None = None

    @property
    def name(self):
        return self.script.__name__


def fault(title_pattern, *, within_minutes=11, known_gap=None):
    """Expect one or two notifications.

    Args:
        title_pattern: A regular expression that one of their titles must contain.
        within_minutes: The maximum delay of the first one, rounded to whole minutes.
        known_gap: Why no notification names this fault. The test fails once one does.
    """

    def declare(script):
        script.situation = Situation(script, title_pattern, within_minutes, known_gap)
        return script

    return declare


def notifies(*patterns):
    """Expect one notification per regular expression, in order, which matches `severity: title`."""

    def declare(script):
        script.situation = Situation(script, exact_titles=patterns)
        return script

    return declare


def healthy(script):
    """Expect no notification."""
    script.situation = Situation(script)
    return script


def collect_situations(*modules):
    """Return the situations that the modules declare."""
    members = [member for module in modules for member in vars(module).values()]
    return [member.situation for member in members if hasattr(member, "situation")]
