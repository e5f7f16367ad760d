# SPDX-License-Identifier: Apache-2.0
"""Scenarios: TOML files that describe a simulation.

`load` reads one. Each error names the key and the fix. Only `kind` is required; all other keys have
defaults.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.files.problems import FileProblems
from heliograph._util.files.reading_and_writing import parse_toml, read_bytes
from heliograph._util.files.scalar_shapes import Choice, Flag, Text, Whole
from heliograph._util.files.shapes import Key, ListOf, Record, check_values

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from heliograph._util.files.scalar_shapes import Shape

KINDS: Final = {
    "broadcast": "broadcasts without failures, and what they cost",
    "degree": "views after joining, by several seeds",
    "failures": "how many of the living broadcasts reach after many nodes fail at once",
    "healing": "how many membership cycles it takes until they reach all again",
    "graph": "clustering, path lengths and in-degree of the overlay",
    "links": "how long links are while far neighbors are swapped for nearer ones",
}
"""What can be simulated."""

_LARGEST_SEED: Final = 2**63 - 1


class ScenarioError(ValueError):
    """A scenario is not what it should be.

    Attributes:
        key: Where, as `overlay.active`; empty for the file as a whole.
    """

    def __init__(self, key: str, message: str) -> None:
        super().__init__(f"{key}: {message}" if key else message)
        self.key = key


@dataclass(frozen=True, slots=True)
class Overlay:
    """Settings of HyParView; the paper's by default."""

    kind: str = "hyparview"
    """`hyparview`, `scamp_v1` or `scamp_v2`; the latter for `failures`, with their own settings."""
    active: int = 5
    passive: int = 30
    active_walk: int = 6
    passive_walk: int = 3
    shuffle_active: int = 3
    shuffle_passive: int = 4
    attempts: int = 5
    check: bool = True
    """Whether nodes that are asked for room check if their neighbors live."""
    look_over: bool = True
    """Whether nodes that have lost most of their neighbors tell their replacements that they live,
    and forget those that do not."""
    acquaintances: int = 128
    """Nodes that have given way to others in the views, which a node remembers."""
    probes: bool = True
    """Whether nodes try, in every third membership cycle, to reach nodes that they have lost."""
    xbot: bool = False
    """Whether nodes, which lie scattered in a square, swap far neighbors for nearer ones by X-BOT,
    in every third membership cycle."""
    unbiased: int = 1
    """Neighbors that each node keeps however far they are."""
    contacts: int = 0
    """The first so many nodes never fail, and all know them, as those behind a name in DNS."""


@dataclass(frozen=True, slots=True)
class Tree:
    """How messages are broadcast."""

    kind: str = "plumtree"
    """`plumtree` or `flood`."""
    shared: bool = True
    """One tree for all roots, as in the paper, or one for each, as in the original."""
    threshold: int = 7
    """Hops by which another way must be shorter; 0 never changes the tree for that."""
    exchanged: int = 2
    """Latest messages that are announced to a new neighbor."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """What is simulated."""

    kind: str
    """One of `KINDS`."""
    name: str = ""
    """What the report is called."""
    nodes: int = 1_000
    seed: int = 1
    seeds: int = 1
    """For `degree`: how many seeds, from `seed` on."""
    settle: int = 50
    """Membership cycles after joining; the paper's."""
    warm_up: int = 5
    """Broadcasts before anything is measured or fails."""
    broadcasts: int = 100
    """Broadcasts measured, at each level."""
    senders: str = "random"
    """`random` nodes, or `one` and the same."""
    levels: tuple[int, ...] = (10, 20, 30, 40, 50, 60, 70, 80, 90, 95)
    """For `failures` and `healing`: percent of the nodes that fail."""
    cycles: int = 2
    """Membership cycles after which is measured once more; for `healing`, the most that are run;
    for `links`, all of them, in ten parts."""
    interval: int = 2_500
    """Milliseconds between two broadcasts."""
    latency: tuple[int, int] = (10, 10)
    """Milliseconds that a message takes, the least and the most."""
    detection: str = "send"
    """`send` if a failed node is noticed by what is sent to it, `reset` if at once."""
    keep_alive: int = 20_000
    """Milliseconds between two pings of an idle connection; 0 for none."""
    sources: int = 30
    """For `graph`: nodes that path lengths are measured from."""
    overlay: Overlay = field(default_factory=Overlay)
    tree: Tree = field(default_factory=Tree)


def _keys(**shapes: Shape) -> tuple[Key, ...]:
    return tuple(Key(name, shape, "") for name, shape in shapes.items())


_OVERLAY: Final = Record(
    "overlay",
    "Settings of the overlay",
    _keys(
        kind=Choice("overlay", ("hyparview", "scamp_v1", "scamp_v2")),
        active=Whole(1, 1_000),
        passive=Whole(1, 10_000),
        active_walk=Whole(0, 64),
        passive_walk=Whole(0, 64),
        shuffle_active=Whole(0, 32),
        shuffle_passive=Whole(0, 32),
        attempts=Whole(1, 10_000),
        check=Flag(),
        look_over=Flag(),
        acquaintances=Whole(0, 10_000),
        probes=Flag(),
        xbot=Flag(),
        unbiased=Whole(0, 1_000),
        contacts=Whole(0, 1_000),
    ),
)
_TREE: Final = Record(
    "tree",
    "How messages are broadcast",
    _keys(
        kind=Choice("tree", ("plumtree", "flood")),
        shared=Flag(),
        threshold=Whole(0, 1_000),
        exchanged=Whole(0, 1_000),
    ),
)
_SCENARIO: Final = Record(
    "a scenario",
    "What is simulated",
    (
        Key("kind", Choice("kind", tuple(KINDS)), f"One of {', '.join(KINDS)}", required=True),
        *_keys(
            name=Text(),
            nodes=Whole(2, 99_999),
            seed=Whole(0, _LARGEST_SEED),
            seeds=Whole(1, 10_000),
            settle=Whole(0, 10_000),
            warm_up=Whole(0, 10_000),
            broadcasts=Whole(1, 100_000),
            senders=Choice("sender", ("random", "one")),
            levels=ListOf(Whole(0, 99), least=1),
            cycles=Whole(0, 1_000),
            interval=Whole(1, 3_600_000),
            latency=ListOf(Whole(1, 1_000), size=2),
            detection=Choice("detection", ("send", "reset")),
            keep_alive=Whole(0, 3_600_000),
            sources=Whole(1, 99_999),
            overlay=_OVERLAY,
            tree=_TREE,
        ),
    ),
)


def load(path: Path, changes: Sequence[str] = ()) -> Scenario:
    """Read a scenario.

    Args:
        path: Its file.
        changes: What to change of it, as `nodes=1000` or `tree.kind="flood"`. A text needs no
            quotes.

    Raises:
        OSError: The file cannot be read.
        ScenarioError: It is no scenario, or will be none.
    """
    try:
        given = {"name": path.stem, **parse_toml(read_bytes(path))}
    except ValueError as error:
        raise ScenarioError("", f"not valid TOML: {error}") from error
    for change in changes:
        key, equals, text = change.partition("=")
        if not equals:
            raise ScenarioError(key, "is not KEY=VALUE")
        table, _, name = key.strip().rpartition(".")
        if table:
            inner = given.get(table, {})
            given[table] = {**(inner if isinstance(inner, dict) else {}), name: _changed(text)}
        else:
            given[name] = _changed(text)
    return parse(given)


def _changed(text: str) -> Any:
    try:
        return parse_toml(f"value = {text}".encode())["value"]
    except ValueError:
        return text.strip()


def parse(given: Mapping[str, Any]) -> Scenario:
    """Make a scenario from a file's content.

    Raises:
        ScenarioError: It is no scenario.
    """
    problems = FileProblems()
    found = check_values(dict(given), _SCENARIO, problems).plain()
    if problems:
        first = problems[0]
        raise ScenarioError(first.path, f"{first.message}; {first.fix}")
    overlay, tree = Overlay(**found.pop("overlay", {})), Tree(**found.pop("tree", {}))
    scenario = Scenario(**found, overlay=overlay, tree=tree)
    if scenario.overlay.kind != "hyparview" and scenario.kind != "failures":
        raise ScenarioError("overlay.kind", f"must be hyparview to simulate {scenario.kind}")
    if scenario.overlay.contacts >= scenario.nodes:
        least = f"is {scenario.overlay.contacts}; it must be less than nodes, {scenario.nodes}"
        raise ScenarioError("overlay.contacts", least)
    if "sources" in given and scenario.sources > scenario.nodes:
        most = f"is {scenario.sources}; it must be at most nodes, {scenario.nodes}"
        raise ScenarioError("sources", most)
    if scenario.latency[0] > scenario.latency[1]:
        raise ScenarioError("latency", f"is {[*scenario.latency]}; give the minimum first")
    return scenario
