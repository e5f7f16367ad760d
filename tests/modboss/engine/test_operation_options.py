# SPDX-License-Identifier: Apache-2.0
"""Invalid options are rejected by name, before any request or event."""

from __future__ import annotations

from typing import Any

import pytest

from heliograph.modboss import (
    OptionError,
    Refusals,
    RetryPolicy,
    Schema,
    UnknownNamesError,
    encode,
    holding_register,
    read,
    write,
)
from heliograph.modboss._engine.operation_options import check_gaps
from heliograph.testing import capture


class Meter(Schema):
    power = holding_register(0, mode="rw")


def fail_if_called(*_: Any) -> Any:
    raise AssertionError("nothing may be called")


INVALID_READ_OPTIONS: list[tuple[str, dict[str, Any]]] = [
    ("max_gap", {"max_gap": -1}),
    ("max_gap", {"max_gap": True}),
    ("max_gap", {"max_gap": 1.0}),
    ("max_gap", {"max_gap": "1"}),
    ("max_gap", {"max_gap": {"coil": -1}}),
    ("max_gap", {"max_gap": {"coil": None}}),
    ("max_gap", {"max_gap": {"coils": 1}}),
    ("max_gap", {"max_gap": [1, 2]}),
    ("max_gap", {"max_gap": [["coil"]]}),
    ("decode", {"decode": 1}),
    ("decode", {"decode": None}),
    ("debug", {"debug": "yes"}),
]
INVALID_OPTIONS: list[tuple[str, dict[str, Any]]] = [
    ("max_attempts", {"max_attempts": 0}),
    ("max_attempts", {"max_attempts": True}),
    ("max_attempts", {"max_attempts": 2.0}),
    ("max_attempts", {"max_attempts": None}),
    ("context", {"context": None}),
    ("context", {"context": [("a", 1)]}),
    ("retry", {"retry": 3}),
    ("max_attempts", {"retry": RetryPolicy(), "max_attempts": 2}),
    ("on_refusal", {"on_refusal": "ignore"}),
    ("refusals", {"on_refusal": "split", "refusals": []}),
    ("refusals", {"refusals": Refusals()}),
]


def case_id(value: object) -> str:
    """Return a test ID that is the same in every process."""
    return value if isinstance(value, str) else str(value).partition(" at 0x")[0]


@pytest.mark.parametrize(("name", "options"), INVALID_READ_OPTIONS + INVALID_OPTIONS, ids=case_id)
def test_read_rejects_invalid_option_before_any_event(name: str, options: dict[str, Any]) -> None:
    with capture() as captured, pytest.raises(OptionError, match=name) as raised:
        read(Meter, "nope", fail_if_called, **options)

    assert name in raised.value.options
    assert list(captured) == []


@pytest.mark.parametrize(("name", "options"), INVALID_OPTIONS, ids=case_id)
def test_write_rejects_invalid_option_before_any_event(name: str, options: dict[str, Any]) -> None:
    with capture() as captured, pytest.raises(OptionError, match=name):
        write(Meter, {"nope": 1}, fail_if_called, **options)

    assert list(captured) == []


def test_encode_rejects_invalid_context() -> None:
    with pytest.raises(OptionError, match="context"):
        encode(Meter, {"nope": 1}, context=5)  # type: ignore[arg-type]  # on purpose


def test_invalid_max_gap_has_a_specific_error_code() -> None:
    with pytest.raises(OptionError) as raised:
        read(Meter, "power", fail_if_called, max_gap=-1)
    assert raised.value.code == "invalid_max_gap"


def test_unknown_option_raises_type_error() -> None:
    with pytest.raises(TypeError, match="retries"):
        read(Meter, "power", fail_if_called, retries=3)  # type: ignore[call-overload]  # on purpose


def test_max_gap_accepts_all_forms() -> None:
    assert check_gaps(None) == 0
    assert check_gaps(7) == 7
    assert check_gaps({}) == (0, 0, 0, 0)
    assert check_gaps({"coil": 3}) == check_gaps([("coil", 3)]) == (0, 0, 3, 0)
    with pytest.raises(UnknownNamesError):
        read(Meter, "nope", fail_if_called, max_gap={"coil": 3})
