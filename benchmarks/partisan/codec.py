# SPDX-License-Identifier: Apache-2.0
"""The External Term Format: the recorded messages, over libraries that read and write it.

Every side decodes and encodes what it can of them: erlang_py all, erlpack those without maps as
keys and improper lists, of which half are made. A library that is not installed is not measured;
`make bench` installs them.
"""

from __future__ import annotations

import importlib
import json
from collections.abc import Callable, Iterator
from itertools import repeat
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

from benchmarks.harness import Baseline, Case, Row, Side, measure, run
from heliograph.partisan.wire import Atom, decode, decode_forward, encode, encode_forward

if TYPE_CHECKING:
    from types import ModuleType

    from benchmarks.harness import Effort

__all__ = ["DISTRIBUTIONS", "recorded", "rows"]

DISTRIBUTIONS = ("erlang_py", "erlpack")
DATA = Path(__file__).parents[2] / "tests" / "data" / "partisan"
PAYLOAD = bytes(64)
SINK = Atom("sink")


def recorded() -> list[bytes]:
    """The frames of all recorded conversations."""
    return [
        bytes.fromhex(entry["hex"])
        for path in sorted(DATA.glob("*.jsonl"))
        if path.stem != "etf_vectors"
        for line in path.read_text(encoding="utf-8").splitlines()
        if "hex" in (entry := json.loads(line))
    ]


def side(call: Callable[[Any], object], terms: list[Any]) -> Side:
    """Do it with every one of them."""

    def run_all(times: int) -> None:
        for _ in repeat(None, times):
            for term in terms:
                call(term)

    return run_all


def understood(call: Callable[[bytes], object], frames: list[bytes]) -> list[bytes]:
    """Find the frames that a library can decode."""
    found = []
    for frame in frames:
        try:
            call(frame)
        except Exception:
            continue
        found.append(frame)
    return found


def _import_optional(name: str) -> ModuleType | None:
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError:
        return None


def _library_rows(effort: Effort) -> Iterator[Row]:
    """Compare the codec with each library, on the frames that the library can decode."""

    def compare(
        action: str, count: int, ours: Side, library: str, theirs: Side | None, threshold: float
    ) -> Iterator[Row]:
        name = f"{action} {count} recorded messages (Erlang term format)"
        if theirs is None:
            taken = median(run(ours, 1) for _ in range(effort.rounds))
            yield Row(name, taken, library, None, None, threshold)
        else:
            baseline = Baseline(library, theirs, threshold)
            yield from measure(Case(name, ours, [baseline], times=1), effort)

    frames = recorded()
    common, decoder, encoder = frames, None, None
    if erlang := _import_optional("erlang"):
        common = understood(erlang.binary_to_term, frames)
        decoder = side(erlang.binary_to_term, common)
        encoder = side(erlang.term_to_binary, [*map(erlang.binary_to_term, common)])
    yield from compare("decode", len(common), side(decode, common), "erlang_py", decoder, 0.40)
    terms = [*map(decode, common)]
    yield from compare("encode", len(common), side(encode, terms), "erlang_py", encoder, 0.27)

    common, decoder = frames, None
    if erlpack := _import_optional("erlpack"):
        common = understood(erlpack.unpack, frames)
        decoder = side(erlpack.unpack, common)
    yield from compare("decode", len(common), side(decode, common), "erlpack", decoder, 0.94)


def _encode(times: int) -> None:
    for _ in repeat(None, times):
        encode_forward(SINK, PAYLOAD)


def _decode(times: int) -> None:
    frame = encode_forward(SINK, PAYLOAD)
    for _ in repeat(None, times):
        decode_forward(frame)


def rows(effort: Effort) -> Iterator[Row]:
    """Measure it all; the fast path by itself, in nanoseconds of the round least disturbed."""
    yield from _library_rows(effort)
    times = effort.times(10_000)
    for name, ours, threshold in (("encode", _encode, 400), ("decode", _decode, 800)):
        taken = [run(ours, times) / times for _ in range(effort.rounds)]
        case = f"{name} one 64 B application message (best round)"
        yield Row(case, min(taken), None, None, None, threshold)
