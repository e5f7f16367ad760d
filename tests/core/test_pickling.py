# SPDX-License-Identifier: Apache-2.0
"""Instrumented code can be sent to other processes."""

from __future__ import annotations

import copy
import pickle
import sys

import pytest

import heliograph
from heliograph import Event, Span, Telemetry
from tests.support.processes import run_process

JOBLIB_SCRIPT = """
import joblib
import heliograph
from heliograph import Event, Span, attach_many, bind, execute, otel, span, traced

SAVED = Event("model.saved")
FIT = Span("model.fit")
EVENTS = ["model.job.stop", "model.fit.stop", "model.score.stop", "model.saved", "model.done"]

@traced("model.score", expected=(KeyError,))
def score():
    pass

@FIT
def fit():
    SAVED.execute({})

def work():
    seen = []
    attach_many("seen", EVENTS, lambda event, *_: seen.append(event), replace=True)
    with bind(tenant="acme"), span("model.job"):
        fit()
        score()
    execute("model.done", {})
    return seen

otel.configure("none")
for seen in joblib.Parallel(n_jobs=2)(joblib.delayed(work)() for _ in range(2)):
    print(*seen)
"""


@pytest.mark.parametrize(
    "value",
    [
        heliograph.execute,
        heliograph.span,
        heliograph.default(),
        Event("model.saved"),
        Span("model.fit"),
    ],
    ids=["execute", "span", "dispatcher", "Event", "Span"],
)
def test_default_dispatcher_and_its_handles_are_pickled_by_reference(value):
    assert pickle.loads(pickle.dumps(value)) is value


def test_pickled_method_uses_the_default_dispatcher():
    assert pickle.loads(pickle.dumps(heliograph.attach)) == heliograph.attach


def test_handle_of_another_dispatcher_is_rejected_with_the_reason(telemetry: Telemetry):
    with pytest.raises(TypeError, match="default dispatcher"):
        pickle.dumps(telemetry.spanning("model.fit"))


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
def test_copy_of_a_dispatcher_is_the_dispatcher(telemetry: Telemetry, duplicate):
    assert duplicate(telemetry) is telemetry


@pytest.mark.thorough
def test_joblib_workers_emit_the_events_of_a_script():
    result = run_process(sys.executable, "-c", JOBLIB_SCRIPT)

    assert result.returncode == 0, result.stderr
    assert result.stdout.splitlines() == 2 * [
        "model.saved model.fit.stop model.score.stop model.job.stop model.done"
    ]
