# SPDX-License-Identifier: Apache-2.0
"""A catalog can still refer to a renamed or moved exception by its former name."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph import HandlerNotFoundError, Telemetry
from heliograph.catalog import load
from heliograph.modboss import CodecInputError, VerifyError, WriteMismatchError

CATALOG = """
catalog: plant
version: 1.0.0
brief: A plant
spans:
  plant.adjust:
    brief: An adjustment
    expected: [{name}]
"""


@pytest.mark.parametrize(
    ("former_name", "error"),
    [
        ("heliograph.modboss.faults.OtherValueError", WriteMismatchError("clamped", 70, 60)),
        ("heliograph.modboss.errors.NotAValueError", CodecInputError("not a number")),
        ("heliograph.modboss.engine.verification.VerifyError", VerifyError("Boiler", {})),
        ("heliograph._argument_checks.HandlerNotFoundError", HandlerNotFoundError("audit")),
    ],
)
def test_expected_exception_matches_under_its_former_name(
    telemetry: Telemetry, tmp_path: Path, former_name: str, error: Exception
) -> None:
    path = tmp_path / "plant.yaml"
    path.write_text(CATALOG.format(name=former_name), "utf-8")
    load(path).govern(telemetry)
    events: list[str] = []
    telemetry.attach_many(
        "recorder",
        ["plant.adjust.stop", "plant.adjust.exception"],
        lambda event, *_: events.append(event),
    )

    with pytest.raises(type(error)), telemetry.span("plant.adjust"):
        raise error

    assert events == ["plant.adjust.stop"]
