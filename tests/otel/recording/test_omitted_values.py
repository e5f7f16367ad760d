# SPDX-License-Identifier: Apache-2.0
"""Values that can't be exported are logged once per field."""

from __future__ import annotations

import pytest

from heliograph import Telemetry, bind
from heliograph.otel import configure
from heliograph.otel._recording.omitted_values import OmittedValues, problem_of

CATALOG = """
catalog: scale
version: 1.0.0
brief: A scale
fields:
  weight: {type: float, unit: kg, brief: Weight}
  pieces: {type: int, brief: Pieces}
  hall: {type: string, brief: Hall}
  shift: {type: int, brief: Shift, context: local}
events:
  scale.weighed: {brief: Weighed, measurements: ["weight?", "pieces?"], metadata: ["hall?"]}
spans:
  scale.tare: {brief: Set to zero, metadata: ["pieces?"]}
metrics:
  scale.total:
    {brief: Total, instrument: sum, event: scale.weighed, measurement: weight, tags: [hall]}
"""


class RaisingValue:
    def __float__(self):
        raise RuntimeError("no")


@pytest.fixture
def catalog(tmp_path):
    (tmp_path / "scale.yaml").write_text(CATALOG)
    return tmp_path / "scale.yaml"


def configure_recording(telemetry, catalog):
    """Start a bridge that builds spans and log records, although nothing receives them."""
    signals = ["traces", "metrics", "logs"]
    return configure("none", signals=signals, telemetry=telemetry, catalogs=catalog)


@pytest.mark.medium
def test_mistyped_values_are_logged_once(catalog, caplog):
    telemetry = Telemetry()
    with configure_recording(telemetry, catalog) as bridge:
        for _ in range(3):
            telemetry.execute("scale.weighed", {"weight": float("nan"), "pieces": 1.5}, {})
            telemetry.execute("scale.weighed", {"weight": "heavy"}, {"hall": ["a"]})
            bridge.flush()
        with telemetry.span("scale.tare", {"pieces": "two"}):
            pass

    first, second = caplog.messages
    assert first == (
        "Some values do not fit their catalog or metric, so they are not exported: "
        "scale.weighed measurements.weight: not a finite number; "
        "scale.weighed measurements.pieces: expected int, got float; "
        "metric scale.total: not a finite number. "
        "Correct the code that emits them, or the catalog."
    )
    assert "scale.tare.start metadata.pieces: expected int, got str." in second


def test_valid_and_missing_values_are_not_logged(catalog, caplog):
    telemetry = Telemetry()
    with configure_recording(telemetry, catalog):
        telemetry.execute("scale.weighed", {"weight": 1, "pieces": 2.0}, {"hall": 7})
        telemetry.execute("scale.weighed", {"weight": None}, {"hall": None})
        telemetry.execute("scale.weighed", {}, {})

    assert caplog.messages == []


@pytest.mark.parametrize("is_monotonic", [True, False])
def test_warning_about_a_decreasing_sum_names_the_setting_that_allows_it(
    is_monotonic, catalog, caplog
):
    if not is_monotonic:
        catalog.write_text(CATALOG.replace("instrument: sum", "instrument: sum, monotonic: false"))
    telemetry = Telemetry()
    with configure_recording(telemetry, catalog):
        telemetry.execute("scale.weighed", {"weight": -1.0}, {})

    assert ("monotonic: false" in caplog.text) is is_monotonic
    assert len(caplog.messages) == (1 if is_monotonic else 0)


def test_warning_lists_at_most_ten_values(caplog):
    unfit = OmittedValues()
    for number in range(12):
        unfit.note(f"a.b metadata.{number}", "expected int, got str")
    unfit.report()
    unfit.report()

    (line,) = caplog.messages
    assert "metadata.9: expected int, got str; and 2 more. Correct" in line


def test_value_that_raises_is_described_by_its_type():
    assert problem_of(RaisingValue(), "float") == "expected float, got RaisingValue"


@pytest.mark.parametrize(
    ("value", "expected", "problem"),
    [
        ([1, "two", 3], "int[]", "expected int[], got list of int, str"),
        (10**400, "float", "not a finite number"),
        ("two", "int", "expected int, got str"),
    ],
)
def test_problem_describes_the_mismatch(value, expected, problem):
    assert problem_of(value, expected) == problem


def test_mistyped_bound_field_is_logged(catalog, caplog):
    telemetry = Telemetry()
    with configure_recording(telemetry, catalog), bind(shift="2"):
        telemetry.execute("scale.weighed", {}, {})

    (message,) = caplog.messages
    assert "bound field shift: expected int, got str" in message
