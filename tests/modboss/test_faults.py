# SPDX-License-Identifier: Apache-2.0
"""The reasons, messages and copying of device and link errors."""

from __future__ import annotations

import copy
import pickle

import pytest

from heliograph.modboss import DeviceError, ExceptionReplyError, LinkError, faults
from heliograph.modboss.faults import exception_reply

LINK_ERRORS = [
    cls
    for name, cls in vars(faults).items()
    if name in faults.__all__
    and isinstance(cls, type)
    and issubclass(cls, LinkError)
    and cls is not LinkError
]
ERRORS: list[DeviceError] = [
    *(exception_reply(code, "reading") for code in (1, 2, 3, 4, 5, 6, 7, 8, 10, 11, 99)),
    *(cls("something happened") for cls in LINK_ERRORS),
]
IDS = [type(error).__name__ for error in ERRORS]


def test_error_classes_have_distinct_reasons() -> None:
    assert len({error.reason for error in ERRORS}) == len(ERRORS)
    assert all(str(error.reason).isidentifier() for error in ERRORS)


@pytest.mark.parametrize("error", ERRORS, ids=IDS)
def test_errors_survive_copying_and_pickling(error: DeviceError) -> None:
    for again in (copy.copy(error), pickle.loads(pickle.dumps(error))):
        assert type(again) is type(error)
        assert (str(again), again.reason, again.details) == (
            str(error),
            error.reason,
            error.details,
        )


@pytest.mark.parametrize("error", ERRORS, ids=IDS)
def test_error_message_lists_written_mappings(error: DeviceError) -> None:
    again = copy.copy(error)
    again.written, again.not_written = ("setpoint",), ("mode",)

    assert str(again).startswith(str(error))
    assert "setpoint" in str(again).removeprefix(str(error))
    assert "mode" in str(again).removeprefix(str(error))


def test_codes_without_a_class_keep_their_number() -> None:
    error = exception_reply(99, "reading")

    assert type(error) is ExceptionReplyError
    assert (error.code, error.reason) == (99, "exception_99")


@pytest.mark.parametrize("cls", LINK_ERRORS)
def test_again_returns_an_equivalent_copy(cls: type[LinkError]) -> None:
    error = cls("the line is cut")
    again = error.again()

    assert again is not error
    assert (type(again), str(again)) == (cls, "the line is cut")
