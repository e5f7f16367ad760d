# SPDX-License-Identifier: Apache-2.0
"""Print the CPU time of one setup step in nanoseconds: `steps.py FUNCTION SIZE`."""

from __future__ import annotations

import gc
import sys
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING

from opentelemetry import metrics

from heliograph import otel
from heliograph.catalog import Catalog, load_text

if TYPE_CHECKING:
    from collections.abc import Iterator

    from heliograph.catalog._model import Document


def create_document(name: str, size: int) -> Document:
    """Create a catalog of `size` spans, each with a histogram."""
    lines = [
        f"catalog: {name}",
        "version: 1.0.0",
        "brief: A library",
        "fields:",
        "  method: {type: string, brief: The method}",
        "spans:",
        *(f"  {name}.step{number}: {{brief: Step, metadata: [method]}}" for number in range(size)),
        "metrics:",
    ]
    for number in range(size):
        lines += [
            f"  {name}.step{number}.duration:",
            "    brief: The duration of a step",
            "    instrument: histogram",
            f"    event: {name}.step{number}.stop",
            "    measurement: duration",
            "    unit: s",
            "    tags: [method]",
        ]
    return load_text("\n".join(lines))


@contextmanager
def timed() -> Iterator[None]:
    """Print the CPU time of the block."""
    start = time.process_time_ns()
    yield
    print(time.process_time_ns() - start)


def add_catalogs(size: int) -> None:
    """Add small catalogs one at a time, as the first use of each standalone module does."""
    documents = [create_document(f"library{number}", 5) for number in range(size)]
    with otel.configure("none") as bridge:
        bridge.add(create_document("warmup", 1), exponential=False)
        with timed():
            for document in documents:
                bridge.add(document, exponential=False)


def configure_metrics(size: int) -> None:
    """Configure the export of one large catalog."""
    otel.configure("none", catalogs=Catalog([create_document("warmup", 1)])).shutdown()
    catalog = Catalog([create_document("library", size)])
    with timed():
        bridge = otel.configure("none", catalogs=catalog)
    bridge.shutdown()


def create_instruments(size: int) -> None:
    """Create counters through the OpenTelemetry API, and record one value in each."""
    with otel.configure("none", auto_instrument=True):
        meter = metrics.get_meter("library")
        meter.create_counter("library.warmup").add(1)
        with timed():
            for number in range(size):
                meter.create_counter(f"library.counter{number}").add(1)


if __name__ == "__main__":
    gc.disable()
    globals()[sys.argv[1]](int(sys.argv[2]))
