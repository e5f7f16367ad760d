# SPDX-License-Identifier: Apache-2.0
"""A typed module whose handles can be called, and a way to see which path a call takes."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from types import CodeType, ModuleType

from heliograph._tools.generators import python
from heliograph.catalog import load_text

MILL = """
catalog: mill
version: 1.0.0
brief: A mill
fields:
  grain: {type: string, brief: Grain}
  grade: {type: string, key: class, brief: Grade}
  numbers: {type: int, brief: Sack numbers}
  tenant: {type: string, brief: Tenant, context: local}
  weight: {type: int, unit: "{sack}", brief: Weight}
  level: {type: float, unit: m, brief: Level}
  result: {type: result, brief: The outcome}
events:
  mill.ground:
    brief: Grain is ground
    measurements: [weight]
    metadata: [grain, "grade?", "numbers?", "result?"]
  mill.filled: {brief: A silo is filled, measurements: [level], metadata: [grain]}
  mill.closed: {brief: A silo is closed, metadata: [grain]}
spans:
  mill.job: {brief: A job, metadata: [grain], stop: {metadata: ["result?"]}}
metrics:
  mill.runs: {brief: Runs, instrument: counter, event: mill.ground, tags: [grain]}
  mill.weights:
    brief: Weights
    instrument: histogram
    event: mill.ground
    measurement: weight
    buckets: [1, 2]
    tags: [numbers, tenant, error.type]
  mill.level:
    brief: Level
    instrument: gauge
    event: mill.filled
    measurement: level
    tags: [grain]
    ended_by: mill.closed
  mill.job.duration:
    brief: Duration
    instrument: histogram
    event: mill.job
    measurement: duration
    unit: s
    buckets: [1]
    tags: [grain, tenant, error.type]
"""


@cache
def render_mill() -> str:
    """Return the source of the typed module."""
    return python.render(load_text(MILL))


@cache
def _compile_mill() -> CodeType:
    return compile(render_mill(), "mill_events", "exec", dont_inherit=True)


def import_mill() -> ModuleType:
    """Run the typed module, whose handles belong to the default dispatcher."""
    module = ModuleType("mill_events")
    exec(_compile_mill(), vars(module))
    return module


def generated_calls(emit: Callable[[], object]) -> list[str]:
    """Return the generated functions that `emit` runs once it is warm.

    The shortcuts are named `emit` and `stop`, and the handler on the general path `observe`.
    """
    names = []

    def note_call(frame, event, _):
        if event == "call" and frame.f_code.co_filename == "<heliograph.metrics>":
            names.append(frame.f_code.co_name)

    for _ in range(2):  # a bridge checks the first event of each name
        emit()
    previous = sys.getprofile()
    sys.setprofile(note_call)
    try:
        emit()
    finally:
        sys.setprofile(previous)
    return names
