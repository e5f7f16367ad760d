# SPDX-License-Identifier: Apache-2.0
"""Compare the External Term Format codec with erlang_py and erlpack.

The input is the frames of the Erlang sessions recorded in `tests/data/partisan`. Each comparison
uses only the frames that the library can decode, and times one pass over them per round. If a
library isn't installed, heliograph is timed on all frames and the baseline is reported as not
measured. `make bench` installs both libraries.

The last row times the fast path that decodes `{forward_message, sink, Payload}` with a 64-byte
payload. It has no baseline, and reports the fastest round.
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
from heliograph.partisan.wire import Atom, decode, decode_forward, encode

if TYPE_CHECKING:
    from types import ModuleType

    from benchmarks.harness import Effort

__all__ = ["DISTRIBUTIONS", "recorded_frames", "rows"]

DISTRIBUTIONS = ("erlang_py", "erlpack")
DATA = Path(__file__).parents[2] / "tests" / "data" / "partisan"
PAYLOAD = bytes(64)
SINK = Atom("sink")


def recorded_frames() -> list[bytes]:
    """Return the frames of all recorded sessions."""
    return [
        bytes.fromhex(entry["hex"])
        for path in sorted(DATA.glob("*.jsonl"))
        if path.stem != "etf_vectors"
        for line in path.read_text(encoding="utf-8").splitlines()
        if "hex" in (entry := json.loads(line))
    ]


def side(call: Callable[[Any], object], terms: list[Any]) -> Side:
    """Return a benchmark loop that applies `call` to every term."""

    def run_all(times: int) -> None:
        for _ in repeat(None, times):
            for term in terms:
                call(term)

    return run_all


def decodable_frames(call: Callable[[bytes], object], frames: list[bytes]) -> list[bytes]:
    """Return the frames that `call` decodes without raising."""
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

    frames = recorded_frames()
    common, decoder, encoder = frames, None, None
    if erlang := _import_optional("erlang"):
        common = decodable_frames(erlang.binary_to_term, frames)
        decoder = side(erlang.binary_to_term, common)
        encoder = side(erlang.term_to_binary, [*map(erlang.binary_to_term, common)])
    yield from compare("decode", len(common), side(decode, common), "erlang_py", decoder, 0.40)
    terms = [*map(decode, common)]
    yield from compare("encode", len(common), side(encode, terms), "erlang_py", encoder, 0.27)

    common, decoder = frames, None
    if erlpack := _import_optional("erlpack"):
        common = decodable_frames(erlpack.unpack, frames)
        decoder = side(erlpack.unpack, common)
    yield from compare("decode", len(common), side(decode, common), "erlpack", decoder, 0.94)


def _decode(times: int) -> None:
    frame = encode((Atom("forward_message"), SINK, PAYLOAD))
    for _ in repeat(None, times):
        decode_forward(frame)


def rows(effort: Effort) -> Iterator[Row]:
    """Yield the library comparisons, followed by the fast path's timing."""
    yield from _library_rows(effort)
    times = effort.times(10_000)
    taken = [run(_decode, times) / times for _ in range(effort.rounds)]
    case = "decode one 64 B application message (best round)"
    yield Row(case, min(taken), None, None, None, None)
