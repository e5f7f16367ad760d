# SPDX-License-Identifier: Apache-2.0
"""Loads and validates scenarios: TOML files that describe a simulation.

Only `kind` is required. Each validation error names the key and how to fix it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from heliograph._util.files.problems import FileProblems
from heliograph._util.files.reading_and_writing import parse_toml, read_bytes
from heliograph._util.files.scalar_shapes import Choice, Flag, Integer, Shape, Text
from heliograph._util.files.shapes import Key, ListOf, Record, check_values

__all__ = [
    "KINDS",
    "Overlay",
    "Scenario",
    "ScenarioError",
    "Tree",
    "load",
    "parse",
]

KINDS: Final = {
    "broadcast": "broadcasts without failures, and what they cost",
    "degree": "active view sizes after joining, for several seeds",
    "failures": "broadcast reliability after many nodes fail simultaneously",
    "healing": "membership cycles needed until broadcasts reach all live nodes again",
    "graph": "clustering, path lengths and in-degree of the overlay",
    "links": "link lengths while X-BOT replaces distant neighbors with closer ones",
}
"""The scenario kinds, with their descriptions."""

_MAX_SEED: Final = 2**63 - 1


class ScenarioError(ValueError):
    """A scenario is invalid.

    Attributes:
        key: The offending key, such as `overlay.active`, or empty if the whole file is invalid.
    """

    def __init__(self, key: str, message: str) -> None:
        super().__init__(key, message)
        self.key = key

    def __str__(self) -> str:
        key, message = self.args
        return f"{key}: {message}" if key else str(message)


@dataclass(frozen=True, slots=True)
class Overlay:
    """Overlay settings; see `HyParViewConfig`. The defaults follow the HyParView paper."""

    kind: str = "hyparview"
    """`hyparview`, `scamp_v1` or `scamp_v2`. SCAMP only supports `failures`, with its defaults."""
    active: int = 5
    passive: int = 30
    active_walk: int = 6
    passive_walk: int = 3
    shuffle_active: int = 3
    shuffle_passive: int = 4
    max_rejections: int = 5
    check_neighbors: bool = True
    """Whether a node that rejects a neighbor request checks that its neighbors are alive."""
    sweep_passive_view: bool = True
    """Whether a node that loses most of its neighbors announces itself to all passive peers and
    removes the unreachable ones."""
    max_evicted_peers: int = 128
    """Number of nodes evicted from the passive view that are remembered."""
    probes: bool = True
    """Whether nodes try to reach lost neighbors in every third membership cycle."""
    xbot: bool = False
    """Whether X-BOT runs in every third membership cycle, with nodes placed in a unit square."""
    unbiased: int = 1
    """Number of most distant neighbors that X-BOT never replaces."""
    contacts: int = 0
    """Number of seed nodes, which never fail and are known to all nodes, as with DNS discovery."""


@dataclass(frozen=True, slots=True)
class Tree:
    """How messages are broadcast."""

    kind: str = "plumtree"
    """`plumtree` or `flood`."""
    shared: bool = True
    """Whether all roots share one tree, as in the paper. Erlang Partisan has one per root."""
    threshold: int = 7
    """Number of hops that a path must save for the tree to switch to it; 0 disables this."""
    exchange_size: int = 2
    """Number of recent messages announced to a new neighbor."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """The parameters of a simulation."""

    kind: str
    """One of `KINDS`."""
    name: str = ""
    """The name of the report."""
    nodes: int = 1_000
    seed: int = 1
    seeds: int = 1
    """For `degree`: the number of consecutive seeds, starting at `seed`."""
    stabilization_cycles: int = 50
    """Number of membership cycles after all nodes have joined, as in the paper."""
    warm_up: int = 5
    """Number of broadcasts before failures start. For `broadcast`, they are the first rows."""
    broadcasts: int = 100
    """Number of measured broadcasts per failure level."""
    senders: str = "random"
    """`random` for a random sender per broadcast, or `one` for a fixed sender."""
    levels: tuple[int, ...] = (10, 20, 30, 40, 50, 60, 70, 80, 90, 95)
    """For `failures` and `healing`: percent of the nodes that fail."""
    cycles: int = 2
    """Number of membership cycles before the final measurement. For `healing`, this is the maximum.
    For `links`, it is the total, which is sampled about ten times."""
    interval: int = 2_500
    """Milliseconds between two broadcasts. For `failures` and `healing`, a delivery that takes
    longer counts as missed."""
    latency: tuple[int, int] = (10, 10)
    """Minimum and maximum one-way latency in milliseconds."""
    detection: str = "send"
    """`send` to detect a failed node when sending to it, or `reset` to detect it immediately."""
    keep_alive: int = 20_000
    """Ping interval of idle connections in milliseconds; 0 disables pings."""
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
        active=Integer(1, 1_000),
        passive=Integer(1, 10_000),
        active_walk=Integer(0, 64),
        passive_walk=Integer(0, 64),
        shuffle_active=Integer(0, 32),
        shuffle_passive=Integer(0, 32),
        max_rejections=Integer(1, 10_000),
        check_neighbors=Flag(),
        sweep_passive_view=Flag(),
        max_evicted_peers=Integer(0, 10_000),
        probes=Flag(),
        xbot=Flag(),
        unbiased=Integer(0, 1_000),
        contacts=Integer(0, 1_000),
    ),
)
_TREE: Final = Record(
    "tree",
    "How messages are broadcast",
    _keys(
        kind=Choice("tree", ("plumtree", "flood")),
        shared=Flag(),
        threshold=Integer(0, 1_000),
        exchange_size=Integer(0, 1_000),
    ),
)
_SCENARIO: Final = Record(
    "a scenario",
    "What is simulated",
    (
        Key("kind", Choice("kind", tuple(KINDS)), f"One of {', '.join(KINDS)}", required=True),
        *_keys(
            name=Text(),
            nodes=Integer(2, 99_999),
            seed=Integer(0, _MAX_SEED),
            seeds=Integer(1, 10_000),
            stabilization_cycles=Integer(0, 10_000),
            warm_up=Integer(0, 10_000),
            broadcasts=Integer(1, 100_000),
            senders=Choice("sender", ("random", "one")),
            levels=ListOf(Integer(0, 99), min_items=1),
            cycles=Integer(0, 1_000),
            interval=Integer(1, 3_600_000),
            latency=ListOf(Integer(1, 1_000), length=2),
            detection=Choice("detection", ("send", "reset")),
            keep_alive=Integer(0, 3_600_000),
            sources=Integer(1, 99_999),
            overlay=_OVERLAY,
            tree=_TREE,
        ),
    ),
)


def load(path: Path | str, changes: Sequence[str] = ()) -> Scenario:
    """Load a scenario from a file.

    Args:
        path: The TOML file.
        changes: Overrides such as `nodes=1000` or `tree.kind="flood"`. Quotes around strings are
            optional.

    Raises:
        OSError: The file cannot be read.
        ScenarioError: The scenario is invalid after the overrides are applied.
    """
    try:
        settings = {"name": Path(path).stem, **parse_toml(read_bytes(path))}
    except ValueError as error:
        raise ScenarioError("", f"not valid TOML: {error}") from error
    for change in changes:
        key, equals, text = change.partition("=")
        if not equals:
            raise ScenarioError(key, "is not KEY=VALUE")
        table, _, name = key.strip().rpartition(".")
        if table:
            inner = settings.get(table, {})
            settings[table] = {
                **(inner if isinstance(inner, dict) else {}),
                name: _parse_override(text),
            }
        else:
            settings[name] = _parse_override(text)
    return parse(settings)


def _parse_override(text: str) -> Any:
    try:
        return parse_toml(f"value = {text}".encode())["value"]
    except ValueError:
        return text.strip()


def parse(given: Mapping[str, Any]) -> Scenario:
    """Validate the parsed contents of a file and build a scenario.

    Raises:
        ScenarioError: The scenario is invalid.
    """
    problems = FileProblems()
    values = check_values(dict(given), _SCENARIO, problems).plain()
    if problems:
        first = problems[0]
        raise ScenarioError(first.path, f"{first.message}; {first.fix}")
    overlay = Overlay(**values.pop("overlay", {}))
    tree = Tree(**values.pop("tree", {}))
    scenario = Scenario(**values, overlay=overlay, tree=tree)
    if scenario.overlay.kind != "hyparview" and scenario.kind != "failures":
        raise ScenarioError("overlay.kind", f"must be hyparview to simulate {scenario.kind}")
    if scenario.overlay.contacts >= scenario.nodes:
        problem = f"is {scenario.overlay.contacts}; it must be less than nodes, {scenario.nodes}"
        raise ScenarioError("overlay.contacts", problem)
    if scenario.overlay.kind == "hyparview" and scenario.overlay.active == 1 and scenario.nodes > 2:
        problem = "is 1; it must be at least 2, or the nodes keep evicting each other"
        raise ScenarioError("overlay.active", problem)
    if "sources" in given and scenario.sources > scenario.nodes:
        problem = f"is {scenario.sources}; it must be at most nodes, {scenario.nodes}"
        raise ScenarioError("sources", problem)
    if scenario.latency[0] > scenario.latency[1]:
        raise ScenarioError("latency", f"is {[*scenario.latency]}; give the minimum first")
    return scenario
