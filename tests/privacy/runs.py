# SPDX-License-Identifier: Apache-2.0
"""The ways to run an application, and a selection that covers every valid pair of them."""

from __future__ import annotations

from importlib.metadata import distributions
from itertools import combinations, product
from random import Random
from typing import NamedTuple

HAS_DISTRO = any(distributions(name="opentelemetry-distro"))
FACTORS = {
    # How the process gets its catalog. `loaded` makes it known without exporting it, and `pickled`
    # only unpickles the handles of a typed module.
    "catalog": ["listed", "argument", "loaded", "typed", "standalone", "pickled"],
    # Whether that happens before the outputs start, or after they have handled an event.
    "timing": ["early", "late"],
    # With `instrument` and `none`, the application has its own providers. With `none`, there is no
    # bridge, and a standalone module calls them directly.
    "setup": ["configure", "launcher", "distro", "instrument", "none"],
    # heliograph's OTLP exporter, the SDK's OTLP or console exporters, or the disk buffer.
    "export": ["otlp", "exporters", "console", "disk"],
    "process": ["same", "fork", "spawn", "forkserver"],
    # The part of its parent's scrubbing that a new interpreter doesn't set up again.
    "lacks": ["nothing", "processors", "filters"],
    "reconfigure": ["no", "replace", "restart"],
}
_UNRELATED = {("catalog", "lacks"), ("timing", "lacks"), ("timing", "export")}
"""Factors that aren't crossed, because no code depends on both and each run takes seconds."""
_SEED = 18
"""Breaks ties between runs. Any value covers all pairs, but this one needs few processes."""


class Run(NamedTuple):
    """One value of each of the `FACTORS`."""

    catalog: str
    timing: str = "early"
    setup: str = "configure"
    export: str = "otlp"
    process: str = "same"
    lacks: str = "nothing"
    reconfigure: str = "no"

    def __str__(self) -> str:
        return "-".join(self)

    @property
    def has_own_providers(self) -> bool:
        return self.setup in {"instrument", "none"}

    @property
    def is_launched(self) -> bool:
        return self.setup in {"launcher", "distro"}

    @property
    def is_spawned(self) -> bool:
        return self.process in {"spawn", "forkserver"}


def _is_valid(run: Run) -> bool:
    if run.timing == "late" and run.catalog in {"listed", "argument"}:
        return False  # both are read when the bridge starts
    if run.is_spawned and run.has_own_providers:
        return False  # the worker would inherit nothing
    if run.lacks != "nothing" and not run.is_spawned:
        return False
    if run.export != "otlp" and run.setup not in {"configure", "launcher"}:
        return False
    if run.setup == "none":
        return run.catalog == "standalone" and run.reconfigure == "no"
    if run.setup == "distro":  # the application doesn't call `configure`
        return HAS_DISTRO and run.catalog != "argument" and run.reconfigure == "no"
    return True


def _pairs_of(run: Run) -> set[tuple[tuple[str, str], ...]]:
    pairs = {
        (first, second)
        for first, second in combinations(zip(FACTORS, run, strict=True), 2)
        if (first[0], second[0]) not in _UNRELATED
    }
    if run.lacks == "processors":  # the worker exports too little to test the other pairs
        return {pair for pair in pairs if ("lacks", "processors") in pair}
    return pairs


def _cover_all_pairs() -> list[Run]:
    """Repeatedly choose the run that covers the most pairs that are still missing."""
    candidates = list(filter(_is_valid, map(Run._make, product(*FACTORS.values()))))
    Random(_SEED).shuffle(candidates)
    pairs = {run: _pairs_of(run) for run in candidates}
    missing = set().union(*pairs.values())
    chosen = []
    while missing:
        chosen.append(max(pairs, key=lambda run: len(pairs[run] & missing)))
        missing -= pairs[chosen[-1]]
    return chosen


def select_runs() -> list[Run]:
    """Return the runs of the matrix. Some are pytest sessions, to which no other factor applies."""
    sessions = [Run(catalog, export="pytest") for catalog in ("listed", "typed", "standalone")]
    return _cover_all_pairs() + sessions
