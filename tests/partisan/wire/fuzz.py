# SPDX-License-Identifier: Apache-2.0
"""Fuzzes the decoder with random mutations of recorded frames.

Run it as `python -m tests.partisan.wire.fuzz [--cases 1000000] [--seed 0]`. For any input, decoding
must quickly return a term or raise `DecodeError`, and the fast path must agree. A decoded term must
survive a round trip, and the parsers of messages, references and node specs must not crash.
"""

from __future__ import annotations

import argparse
import json
import random
import resource
import time
import zlib
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from struct import pack

from heliograph.erlang._decode import _ATOM_CACHE
from heliograph.erlang._frames import frame
from heliograph.erlang._limits import Limits
from heliograph.erlang._order import compare
from heliograph.erlang._terms import same
from heliograph.erlang._text import format_term
from heliograph.partisan.errors import DecodeError, FrameError
from heliograph.partisan.wire import FrameReader, NodeSpec, Term, decode, decode_forward, encode
from heliograph.partisan.wire import _messages as messages
from heliograph.partisan.wire._refs import RemoteRef, target

RECORDINGS = Path(__file__).parents[2] / "data" / "partisan"
MAX_SEED_BYTES = 2_000  # longer frames contain no further kinds of terms
INTERESTING_BYTES = bytes([70, 77, 80, *range(88, 91), *range(97, 121), 131, 0, 1, 127, 128, 255])
SMALL_LIMITS = Limits(depth=16, elements=200, inflated=1_000, integer=64)


def load_corpus() -> list[bytes]:
    """Return the distinct recorded frames."""
    frames: dict[bytes, None] = {}
    for path in sorted(RECORDINGS.glob("*.jsonl")):
        for line in path.read_text(encoding="utf-8").splitlines():
            raw = bytes.fromhex(json.loads(line).get("hex", ""))
            if 0 < len(raw) <= MAX_SEED_BYTES:
                frames[raw] = None
    return list(frames)


def flip_bit(raw: bytearray, rng: random.Random, _: list[bytes]) -> None:
    raw[rng.randrange(len(raw))] ^= 1 << rng.randrange(8)


def replace_tag(raw: bytearray, rng: random.Random, _: list[bytes]) -> None:
    raw[rng.randrange(len(raw))] = rng.choice(INTERESTING_BYTES)


def truncate(raw: bytearray, rng: random.Random, _: list[bytes]) -> None:
    del raw[rng.randrange(len(raw)) :]


def delete_bytes(raw: bytearray, rng: random.Random, _: list[bytes]) -> None:
    start = rng.randrange(len(raw))
    del raw[start : start + rng.randrange(1, 8)]


def insert_bytes(raw: bytearray, rng: random.Random, _: list[bytes]) -> None:
    offset = rng.randrange(len(raw) + 1)
    raw[offset:offset] = rng.randbytes(rng.randrange(1, 8))


def splice(raw: bytearray, rng: random.Random, corpus: list[bytes]) -> None:
    other = rng.choice(corpus)
    start = rng.randrange(len(other))
    offset = rng.randrange(len(raw) + 1)
    raw[offset:offset] = other[start : start + rng.randrange(1, 64)]


def repeat_bytes(raw: bytearray, rng: random.Random, _: list[bytes]) -> None:
    start = rng.randrange(len(raw))
    piece = raw[start : start + rng.randrange(1, 8)]
    raw[start:start] = piece * rng.randrange(1, 200)


def replace_length(raw: bytearray, rng: random.Random, _: list[bytes]) -> None:
    offset = rng.randrange(len(raw))
    raw[offset : offset + 4] = pack(">I", rng.choice([0, 1, 255, 65_536, 2**31 - 1, 2**32 - 1]))


def compress(raw: bytearray, rng: random.Random, _: list[bytes]) -> None:
    packed = zlib.compress(raw[1:])
    size = len(raw) - 1 if rng.random() < 0.8 else rng.randrange(2**32)
    raw[:] = b"\x83P" + pack(">I", size) + packed


def replace_body(raw: bytearray, rng: random.Random, _: list[bytes]) -> None:
    raw[1:] = bytes(rng.choices(INTERESTING_BYTES, k=rng.randrange(1, 40)))


MUTATIONS: tuple[Callable[[bytearray, random.Random, list[bytes]], None], ...] = (
    flip_bit,
    replace_tag,
    truncate,
    delete_bytes,
    insert_bytes,
    splice,
    repeat_bytes,
    replace_length,
    compress,
    replace_body,
)


def generate_case(rng: random.Random, corpus: list[bytes]) -> bytes:
    """Return a mutated frame, which occasionally is still a valid term."""
    raw = bytearray(rng.choice(corpus))
    for _ in range(rng.choice((1, 1, 1, 2, 3))):
        if raw:
            rng.choice(MUTATIONS)(raw, rng, corpus)
    return bytes(raw)


def check_decoders(raw: bytes) -> str:
    """Assert that all decoders agree on `raw`, and return "decoded" or "rejected"."""
    term: Term = None
    decode_error: DecodeError | None = None
    try:
        term = decode(raw)
    except DecodeError as error:
        decode_error = error
    if decode_error is None:
        check_term(term)
    else:
        # In a compressed term, the offset refers to the decompressed data.
        assert 0 <= decode_error.offset <= (len(raw) if raw[1:2] != b"P" else 64 * 1024 * 1024)

    try:
        decode(raw, limits=SMALL_LIMITS)
    except DecodeError:
        pass  # the term is invalid, or exceeds these limits
    else:
        assert decode_error is None

    forwarded = None
    fast_path_error: DecodeError | None = None
    try:
        forwarded = decode_forward(b"before" + raw + b"after", 6, 6 + len(raw))
    except DecodeError as error:
        fast_path_error = error
    if fast_path_error is not None:
        assert decode_error is not None
        assert fast_path_error.offset >= 0
    elif forwarded is not None:
        assert decode_error is None
        assert isinstance(term, tuple)
        assert same((term[1], term[2]), forwarded)

    stream = frame(raw) + raw
    reader = FrameReader(limit=10_000)
    third = len(stream) // 3
    try:
        frames = [
            payload
            for piece in (stream[:third], stream[third : 2 * third], stream[2 * third :])
            for payload in reader.feed(piece)
        ]
    except FrameError:
        frames = [raw]
    assert frames[0] == raw
    return "decoded" if decode_error is None else "rejected"


def check_term(term: Term) -> None:
    """Assert that a term can be encoded, compared, formatted and parsed."""
    round_tripped = decode(encode(term))
    assert same(round_tripped, term)
    assert compare(round_tripped, term) == 0
    assert same(messages.parse(term).term(), term)
    assert same(messages.parse_payload(term).term(), term)
    format_term(term, limit=10_000)
    target(term)
    for kind in (NodeSpec, RemoteRef):
        try:
            parsed = kind.parse(term)
        except ValueError:
            continue
        assert kind.parse(parsed.term()) == parsed


def run(cases: int, seed: int) -> Counter[str]:
    """Check `cases` mutated frames, and count the outcomes.

    Raises:
        AssertionError: A case failed. The exception's note contains its bytes.
    """
    rng = random.Random(seed)
    corpus = load_corpus()
    counts: Counter[str] = Counter()
    for number in range(cases):
        raw = generate_case(rng, corpus)
        started_at = time.process_time()
        try:
            counts[check_decoders(raw)] += 1
        except Exception as error:
            error.add_note(f"case {number} of seed {seed}: {raw.hex()}")
            raise
        cpu_time_s = time.process_time() - started_at
        assert cpu_time_s < 5, f"case {number} of seed {seed} took {cpu_time_s} s: {raw.hex()}"
    assert len(_ATOM_CACHE) <= 4096
    return counts


def main(arguments: list[str] | None = None) -> int:
    """Run from the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.partisan.wire.fuzz")
    parser.add_argument("--cases", type=int, default=1_000_000)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args(arguments)
    started_at = time.perf_counter()
    counts = run(options.cases, options.seed)
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024
    elapsed_s = time.perf_counter() - started_at
    print(
        f"{options.cases} cases, seed {options.seed}: {counts['decoded']} decoded,"
        f" {counts['rejected']} rejected; {elapsed_s:.0f} s, {peak} MiB peak"
    )
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
