# SPDX-License-Identifier: Apache-2.0
"""Measures how long each kind of handler delays the Erlang process that emits an event.

Run it with `python -m tests.beam.handler_overhead`. All handlers are attached at the same time and
their events are interleaved, so a slow machine affects them equally. The baseline is `one message`,
the least that a handler must do to forward an event. It prints the 5th percentile, because slower
samples include the machine's other work.
"""

from __future__ import annotations

import argparse
import json
import tempfile
from functools import partial
from pathlib import Path

import anyio

from heliograph import metrics
from tests.beam.erlang_nodes import SHOP_CATALOG, ErlangNode, emitter_launcher

EVENT = "shop.checkout.start"
HANDLER_KINDS = ("no handler", "one message", "observed", "observed, without credit", "counted")


async def measure(node: ErlangNode, rounds: int) -> dict[str, float]:
    """Return the overhead of each kind of handler, in microseconds."""
    evaluate = partial(anyio.to_thread.run_sync, node.evaluate)
    await evaluate("emitter:bare([shop, k1, start])")
    starts = metrics.counter("starts", event=EVENT, tags=["item"])
    async with node.connect() as observed, node.connect() as counted:
        with metrics.Aggregate([starts], telemetry=counted.telemetry):
            async with (
                observed.events([SHOP_CATALOG], EVENT, names={"shop.k2.start": EVENT}),
                observed.events([SHOP_CATALOG], EVENT, names={"shop.k3.start": EVENT}, credit=0),
                counted.events(
                    [SHOP_CATALOG], EVENT, names={"shop.k4.start": EVENT}, unhandled=False
                ),
            ):
                events = ", ".join(
                    f"[shop, k{number}, start]" for number in range(len(HANDLER_KINDS))
                )
                durations_ns = json.loads(await evaluate(f"emitter:costs([{events}], {rounds})"))
    return {
        kind: duration_ns / 1000
        for kind, duration_ns in zip(HANDLER_KINDS, durations_ns, strict=True)
    }


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.beam.handler_overhead", description=__doc__
    )
    parser.add_argument("--rounds", type=int, default=100, help="each takes a fifth of a second")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, emitter_launcher(Path(directory)) as launcher:
        for kind, duration_us in anyio.run(measure, launcher.start(), arguments.rounds).items():
            print(f"{kind:<26}{duration_us:6.1f} µs")


if __name__ == "__main__":
    main()
