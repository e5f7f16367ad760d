# SPDX-License-Identifier: Apache-2.0
"""The result of a check, which passes, fails or can't be completed.

Every check follows two rules:

- It passes only if it has observed what its text states.
- Its fix names a single cause only if the check has established that cause. Otherwise, the fix
  lists what to look at.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import Literal

from heliograph._util.formatting import format_duration
from heliograph._util.public_classes import set_module

type Status = Literal["ok", "absent", "failed"]
"""`absent` marks a missing optional part, a warning, or a check that couldn't be completed."""


@set_module("heliograph.apps.doctor")
@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check.

    Attributes:
        topic: The category: `python`, `package`, `extra`, `library`, `file`, `setting`, `state`,
            `collector`, `store`, `broker`, `home assistant`, `certificate`, `device`, `peer`,
            `node`, `port` or `gateway`.
        subject: The item that was checked.
        status: The outcome of the check.
        text: A one-line description of the result.
        fix: The suggested fix, or empty if there is no problem.
        checked: False if the check couldn't be completed, in which case `status` is `absent`.
    """

    topic: str
    subject: str
    status: Status
    text: str
    fix: str = ""
    checked: bool = field(default=True, kw_only=True)


def unchecked(topic: str, subject: str, text: str, fix: str = "") -> Finding:
    """Return the finding for a check that couldn't be completed."""
    return Finding(topic, subject, "absent", text, fix, checked=False)


def one_line(error: BaseException) -> str:
    """Return an exception's message on one line."""
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    message = " ".join(str(error).split())
    return message or type(error).__name__


def format_elapsed(started_at: float) -> str:
    """Format the time since a reading of the monotonic clock."""
    return format_duration((time.monotonic() - started_at) * 1e9)
