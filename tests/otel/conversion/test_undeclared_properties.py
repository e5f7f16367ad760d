# SPDX-License-Identifier: Apache-2.0
"""Without a catalog, each event and scalar value is exported or named in a warning."""

from __future__ import annotations

import itertools
import random
from contextlib import suppress
from dataclasses import dataclass

import pytest

from heliograph import Telemetry
from tests.support.exporting import exporting

# These names and keys collide with each other, and with those that spans and catalogs reserve.
SPANS = ["plant.pump", "plant.pump.stop", "plant", "yard.gate"]
EVENTS = [*SPANS, "plant.pump.start", "plant.pump.exception", "plant.stop", "stop", "yard.Gate"]
KEYS = ["rows", "duration", "monotonic_time", "system_time", "kind", "reason", "stacktrace"]
KEYS += ["result", "password", "Rows"]
# The manual says that a span's own keys replace the application's.
SPAN_MEASUREMENTS = {"duration", "monotonic_time", "system_time"}
EXCEPTION_METADATA = {"kind", "reason", "stacktrace"}
STEPS = 25


@dataclass
class Emission:
    """An event or a span. Each of its values is unique, so that it can be found in the export."""

    name: str
    is_span: bool
    measurements: dict
    metadata: dict


def emit_at_random(telemetry, rng):
    numbers = itertools.count(1000)

    def draw(reserved=()):
        keys = [key for key in rng.sample(KEYS, 3) if key not in reserved]
        kinds = [int, int, int, lambda number: number + 0.5, lambda number: f"v{number}"]
        return {key: rng.choice(kinds)(next(numbers)) for key in keys}

    for step in range(STEPS):
        if rng.random() < 0.6:
            emission = Emission(rng.choice(EVENTS), False, draw(), {"step": step, **draw()})
            telemetry.execute(emission.name, emission.measurements, emission.metadata)
        else:
            fails = rng.random() < 0.4
            at_start = {"step": step, **draw()}
            at_end = draw(reserved={*at_start, *(EXCEPTION_METADATA if fails else ())})
            emission = Emission(rng.choice(SPANS), True, draw(SPAN_MEASUREMENTS), at_start | at_end)
            with suppress(OSError), telemetry.span(emission.name, at_start) as span:
                span.fill(emission.measurements, at_end)
                if fails:
                    raise OSError
        yield emission


def has_step(item, step):
    return any(key.endswith(".step") and value == step for key, value in item.attributes.items())


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.medium) for seed in range(1, 30))]
)
def test_every_event_and_scalar_is_exported_or_named_in_a_warning(
    seed, collector, caplog, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)  # outside any project that lists catalogs
    telemetry = Telemetry()
    emissions = []

    with exporting(collector, telemetry=telemetry) as app:
        for emission in emit_at_random(telemetry, random.Random(seed)):
            emissions.append(emission)
            app.flush()  # stays within the limit of ten fields per warning

    warnings = "\n".join(message for message in caplog.messages if "not exported" in message)
    for step, emission in enumerate(emissions):
        if emission.is_span:
            items = [span for span in collector.spans if span.name == emission.name]
        else:
            items = [log for log in collector.logs if log.event_name == emission.name]
        items = [item for item in items if has_step(item, step)]
        if emission.name == "yard.Gate":  # an invalid name
            assert (items, emission.name in warnings) == ([], True)
            continue
        assert len(items) == 1, emission
        exported = [*items[0].attributes.values(), getattr(items[0], "time", None)]
        suffixes = [".start", ".stop", ".exception"] if emission.is_span else [""]
        for part in "measurements", "metadata":
            for key, value in getattr(emission, part).items():
                locations = [f"{emission.name}{suffix} {part}.{key}" for suffix in suffixes]
                if key == "password":
                    locations.append("suggest a secret: password")
                is_named = any(location in warnings for location in locations)
                assert value in exported or is_named, (emission, part, key)
