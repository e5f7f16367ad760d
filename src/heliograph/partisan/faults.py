# SPDX-License-Identifier: Apache-2.0
"""Fault injection for tests: scripts that drop, duplicate, delay or reorder frames between nodes.

A script has the same effect in the simulator and on real sockets. Write it in TOML, or build the
equivalent objects in Python:

    seed = 7

    [[fault]]
    kind = "drop"            # or duplicate, delay, reorder, partition
    begin = 0.5              # seconds after the script starts
    end = 2.0
    share = 0.1              # fraction of the matching frames
    frames = "messages"      # exempts heartbeats and receipts; the default is "all"
    between = [["py1@127.0.0.1"], ["py2@127.0.0.1"]]    # senders, receivers; the default is all

    [[fault]]
    kind = "partition"
    begin = 2.0
    end = 3.0
    groups = [["py1@127.0.0.1"], ["py2@127.0.0.1", "py3@127.0.0.1"]]

Delays and network partitions preserve TCP semantics: a delayed frame is never overtaken, and the
frames held back by a partition arrive in order when it heals. So does the close of a connection.
Only `drop`, `duplicate` and `reorder` violate those semantics, to model a broken proxy or a process
that is killed with frames in flight.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from heliograph._util.files.problems import FileProblems
from heliograph._util.files.reading_and_writing import parse_toml, read_bytes
from heliograph._util.files.scalar_shapes import Choice, Integer, Number, Text
from heliograph._util.files.shapes import Key, ListOf, Record, check_values
from heliograph.partisan._limits import as_tuple

__all__ = ["Fault", "FaultKind", "Faults", "Way"]

FaultKind: TypeAlias = Literal["drop", "duplicate", "delay", "reorder", "partition"]
"""The kind of a `Fault`."""

_KINDS: Final = ("drop", "duplicate", "delay", "reorder", "partition")
_NS_PER_S: Final = 1_000_000_000
_MAX_SEED: Final = 2**63 - 1
_NUMBER: Final = Number(finite=False)
_GROUP: Final = ListOf(Text("a node name"))
_FAULT: Final = Record(
    "a fault",
    "One fault",
    (
        Key("kind", Choice("kind", _KINDS), f"One of {', '.join(_KINDS)}", required=True),
        Key("begin", _NUMBER, "Start time in seconds"),
        Key("end", _NUMBER, "End time in seconds"),
        Key("share", _NUMBER, "Fraction of the matching frames"),
        Key("time", _NUMBER, "Maximum delay in seconds"),
        Key("frames", Choice("kind of frames", ("all", "messages")), "Frames to match"),
        Key("between", ListOf(_GROUP, length=2), "Senders and receivers"),
        Key("groups", ListOf(_GROUP), "The sides of a partition"),
    ),
)
_SCRIPT: Final = Record(
    "a script",
    "A fault injection script",
    (
        Key("seed", Integer(0, _MAX_SEED), "Random seed"),
        Key("fault", ListOf(_FAULT), "The faults"),
    ),
)


@dataclass(frozen=True, slots=True)
class Fault:
    """One injected fault.

    Attributes:
        kind: `"drop"` discards frames, `"duplicate"` sends them twice, `"delay"` holds them for up
            to `time`, `"reorder"` also lets later frames overtake them, and `"partition"` blocks
            all traffic between groups, regardless of `share`, `frames` and `between`.
        begin: Start time, in seconds after the script starts.
        end: End time, on the same scale.
        share: Fraction of the matching frames that are affected, from 0 to 1.
        time: Maximum delay in seconds, for `"delay"` and `"reorder"`.
        frames: `"all"`, or `"messages"` to exempt membership, heartbeats, acknowledgments and
            read receipts.
        between: The names of the senders and of the receivers to match, or None to match all.
        groups: The sides of a partition, each a group of names. Unlisted nodes form one more side.

    Raises:
        ValueError: A value is out of range, or a field that the kind requires is missing.
    """

    kind: FaultKind
    begin: float = 0.0
    end: float = inf
    share: float = 1.0
    time: float = 0.05
    frames: Literal["all", "messages"] = "all"
    between: tuple[tuple[str, ...], tuple[str, ...]] | None = None
    groups: tuple[tuple[str, ...], ...] = ()

    def __post_init__(self) -> None:
        # A string in place of a group is one name. Otherwise `in` would match its substrings.
        for name in ("between", "groups"):
            if groups := getattr(self, name):
                object.__setattr__(self, name, tuple(map(as_tuple, as_tuple(groups))))
        if self.kind not in _KINDS:
            raise ValueError(f"kind is {self.kind!r}; it must be one of {', '.join(_KINDS)}")
        if not 0 <= self.begin < self.end:
            raise ValueError(
                f"begin is {self.begin} s and end is {self.end} s; expected 0 <= begin < end"
            )
        if not 0 <= self.share <= 1:
            raise ValueError(f"share is {self.share}; it must be from 0 to 1")
        if not 0 <= self.time < inf:
            raise ValueError(f"time is {self.time}; it must be finite and must not be negative")
        if self.frames not in {"all", "messages"}:
            raise ValueError(f"frames is {self.frames!r}; it must be all or messages")
        if (self.kind == "partition") != bool(self.groups):
            raise ValueError("a partition needs groups, and other faults must not have any")
        if self.between is not None and len(self.between) != 2:
            raise ValueError("between must be two groups of names: senders and receivers")

    def concerns(self, sender: str, receiver: str) -> bool:
        """Return whether the fault applies to frames from `sender` to `receiver`."""
        if self.between is None:
            return True
        return sender in self.between[0] and receiver in self.between[1]


class Way(NamedTuple):
    """The outcome of fault injection for one frame."""

    delays: tuple[int, ...]
    """The delay of each copy of the frame, in nanoseconds. Empty if the frame is dropped."""
    overtaken: bool
    """Whether later frames may overtake this one."""


_UNAFFECTED: Final = Way((0,), False)


class Faults:
    """A fault injection script, shared by any number of nodes in one process.

    Args:
        faults: The faults to inject.
        seed: The random seed, from 0 to 2⁶³ - 1.

    Attributes:
        faults: The faults to inject.
        seed: The random seed.

    Raises:
        ValueError: The seed is out of range.
    """

    def __init__(self, faults: Iterable[Fault], *, seed: int = 0) -> None:
        if not 0 <= seed <= _MAX_SEED:
            raise ValueError(f"seed is {seed}; it must be from 0 to {_MAX_SEED}")
        self.faults: tuple[Fault, ...] = tuple(faults)
        self.seed: int = seed
        self._random = random.Random(seed)  # noqa: S311 - faults must be reproducible
        self._started_at: int | None = None

    @classmethod
    def from_file(cls, path: Path | str) -> Faults:
        """Load a script from a TOML file.

        Raises:
            OSError: The file cannot be read.
            ValueError: The script is invalid. The message gives the location and the fix.
        """
        try:
            return cls.from_table(parse_toml(read_bytes(path)))
        except ValueError as error:
            raise ValueError(f"{path}: {error}") from None

    @classmethod
    def from_table(cls, table: Mapping[str, Any]) -> Faults:
        """Build a script from a parsed TOML table.

        Raises:
            ValueError: The script is invalid.
        """
        problems = FileProblems()
        script = check_values(dict(table), _SCRIPT, problems).plain()
        if problems:
            raise ValueError("\n".join(map(str, problems)))
        faults = []
        for number, options in enumerate(script.get("fault", ())):
            try:
                faults.append(Fault(**options))
            except ValueError as error:
                raise ValueError(f"fault[{number}]: {error}") from None
        return cls(faults, seed=script.get("seed", 0))

    # -- Used by transports -----------------------------------------------------------------------

    def begin(self, now: int) -> None:
        """Start the script unless it is running. All times are nanoseconds on the same clock."""
        if self._started_at is None:
            self._started_at = now

    def changes(self) -> list[int]:
        """Return the times at which a fault starts or ends, in nanoseconds. Call `begin` first."""
        started_at = self._started_at or 0
        times_s = {fault.begin for fault in self.faults} | {fault.end for fault in self.faults}
        return [started_at + round(time_s * _NS_PER_S) for time_s in sorted(times_s - {inf})]

    def apart(self, one: str, other: str, now: int) -> bool:
        """Return whether a network partition separates two nodes."""
        for fault in self._active_at(now):
            if fault.kind == "partition" and _side_of(fault, one) != _side_of(fault, other):
                return True
        return False

    def way(self, sender: str, receiver: str, now: int, *, message: bool) -> Way:
        """Decide whether to drop, duplicate or delay a frame.

        Args:
            sender: The name of the sending node.
            receiver: The name of the receiving node.
            now: The current time in nanoseconds.
            message: Whether the frame is an application message.
        """
        delay, copies, reordered = 0, 1, False
        for fault in self._active_at(now):
            if (
                fault.kind == "partition"
                or (fault.frames == "messages" and not message)
                or not fault.concerns(sender, receiver)
                or self._random.random() >= fault.share
            ):
                continue
            if fault.kind == "drop":
                return Way((), False)
            if fault.kind == "duplicate":
                copies += 1
            else:
                delay += round(self._random.random() * fault.time * _NS_PER_S)
                reordered = reordered or fault.kind == "reorder"
        if not delay and copies == 1:
            return _UNAFFECTED
        return Way((delay,) * copies, reordered)

    def _active_at(self, now: int) -> list[Fault]:
        elapsed_ns = 0 if self._started_at is None else now - self._started_at
        return [
            fault
            for fault in self.faults
            if _has_passed(fault.begin, elapsed_ns) and not _has_passed(fault.end, elapsed_ns)
        ]


def _has_passed(time_s: float, elapsed_ns: int) -> bool:
    # Round exactly as `Faults.changes` does, because the simulator only checks at those times.
    return time_s != inf and round(time_s * _NS_PER_S) <= elapsed_ns


def _side_of(fault: Fault, name: str) -> int:
    return next((side for side, names in enumerate(fault.groups) if name in names), -1)
