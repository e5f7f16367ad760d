# SPDX-License-Identifier: Apache-2.0
"""Validation of the options of reads and writes, before any request is sent."""

from __future__ import annotations

from collections.abc import Mapping as MappingOf
from collections.abc import Sequence
from typing import Any, Literal, NoReturn

from heliograph import EMPTY
from heliograph.modboss._engine.refusals import Refusals
from heliograph.modboss._engine.retrying import RetryPolicy
from heliograph.modboss._object_types import OBJECT_TYPES, ObjectType
from heliograph.modboss.errors import OptionError, shown
lazy from heliograph.modboss._engine.operation_events import Origin
lazy from heliograph.modboss._schemas.impossible_values import ImpossibleValueFilter

type MaxGap = int | MappingOf[ObjectType, int] | Sequence[tuple[ObjectType, int]] | None
"""The maximum length of a bridged gap, overall or by object type."""

type OnRefusal = Literal["raise", "split"]
"""How to handle a batch that the device rejects."""

type OnDecodeError = Literal["raise", "omit"]
"""How to handle a value that cannot be decoded."""

type Gaps = "int | tuple[int, ...]"
"""A normalized `max_gap`: one value, or one per object type in the order of `OBJECT_TYPES`."""


class Options:
    """The validated options of a read or write. See `heliograph.modboss.read` for their meaning."""

    __slots__ = (
        "attempts",
        "context",
        "debug",
        "decode",
        "gaps",
        "is_plain",
        "judge",
        "omits_undecodable",
        "origin",
        "refusals",
        "retry",
        "splits_on_refusal",
    )

    def __init__(
        self,
        max_gap: MaxGap = 0,
        max_attempts: int = 1,
        decode: bool = True,
        debug: bool = False,
        context: MappingOf[str, Any] = EMPTY,
        retry: RetryPolicy | None = None,
        on_refusal: OnRefusal = "raise",
        refusals: Refusals | None = None,
        origin: Origin | None = None,
        on_decode_error: OnDecodeError = "raise",
        judge: ImpossibleValueFilter | None = None,
    ) -> None:
        self.gaps: Gaps = check_gaps(max_gap)
        self.attempts: int = _check_attempts(max_attempts, retry)
        check_context(context)
        self.context: MappingOf[str, Any] = context
        self.decode: bool = _check_boolean("decode", decode)
        self.debug: bool = _check_boolean("debug", debug)
        self.retry: RetryPolicy | None = retry
        self.splits_on_refusal: bool = _check_choice("on_refusal", on_refusal, "raise", "split")
        self.refusals: Refusals | None = refusals
        if refusals is not None:
            self._check_refusals()
        self.omits_undecodable: bool = _check_choice(
            "on_decode_error", on_decode_error, "raise", "omit"
        )
        self.origin: Origin | None = origin
        self.judge: ImpossibleValueFilter | None = judge
        self.is_plain: bool = decode and not (
            debug or self.splits_on_refusal or self.omits_undecodable or judge
        )
        """Whether a read returns every value as its codec decodes it."""

    def _check_refusals(self) -> None:
        """Reject a `refusals` option that has the wrong type or would never be used."""
        raw_refusals: object = self.refusals
        if not isinstance(raw_refusals, Refusals):
            text = f"refusals is {shown(raw_refusals)}; it must be a Refusals or None"
            raise OptionError(text, options=("refusals",))
        if not self.splits_on_refusal:
            text = "refusals requires on_refusal='split'"
            raise OptionError(text, options=("refusals",))


def check_gaps(max_gap: Any) -> Gaps:
    """Validate `max_gap` and return it in a hashable form, for use in plan cache keys."""
    if max_gap is None:
        return 0
    if isinstance(max_gap, list | tuple):
        try:
            max_gap = dict(max_gap)
        except TypeError, ValueError:
            _raise_invalid_gap(
                f"max_gap is {shown(max_gap)}; a list must contain (type, gap) pairs"
            )
    if isinstance(max_gap, MappingOf):
        unknown = [object_type for object_type in max_gap if object_type not in OBJECT_TYPES]
        if unknown:
            types, unknown_names = ", ".join(OBJECT_TYPES), ", ".join(map(shown, unknown))
            _raise_invalid_gap(
                f"max_gap has unknown object types: {unknown_names}; expected: {types}"
            )
        for object_type, gap in max_gap.items():
            if not _is_int_at_least(gap, 0):
                _raise_invalid_gap(
                    f"max_gap of {object_type} is {shown(gap)}; it must be a non-negative integer"
                )
        return tuple([max_gap.get(object_type, 0) for object_type in OBJECT_TYPES])
    if not _is_int_at_least(max_gap, 0):
        _raise_invalid_gap(
            f"max_gap is {shown(max_gap)}; it must be a non-negative integer, or one per "
            "object type, such as {'holding_register': 8}"
        )
    return int(max_gap)


def check_context(context: Any) -> None:
    """Raise `OptionError` unless the context is a mapping."""
    if not isinstance(context, MappingOf):
        raise OptionError(
            f"context is {shown(context)}; it must be a mapping, such as a dict",
            options=("context",),
        )


def _check_attempts(max_attempts: Any, retry: Any) -> int:
    if not _is_int_at_least(max_attempts, 1):
        raise OptionError(
            f"max_attempts is {shown(max_attempts)}; it must be a positive integer",
            options=("max_attempts",),
        )
    if retry is None:
        return int(max_attempts)
    if not isinstance(retry, RetryPolicy):
        raise OptionError(
            f"retry is {shown(retry)}; it must be a RetryPolicy or None", options=("retry",)
        )
    if max_attempts != 1:
        raise OptionError(
            "both max_attempts and retry are given; a RetryPolicy has its own attempts",
            options=("max_attempts", "retry"),
        )
    return retry.attempts


def _check_boolean(option: str, value: Any) -> bool:
    if isinstance(value, bool):
        return value
    raise OptionError(f"{option} is {shown(value)}; it must be True or False", options=(option,))


def _check_choice(option: str, value: Any, default: str, other: str) -> bool:
    """Validate an option that has two choices, and return whether it is the non-default one."""
    if value in (default, other):
        return bool(value == other)
    text = f"{option} is {shown(value)}; it must be {default!r} or {other!r}"
    raise OptionError(text, options=(option,))


def _is_int_at_least(value: Any, lowest: int) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= lowest


def _raise_invalid_gap(text: str) -> NoReturn:
    raise OptionError(text, "invalid_max_gap", ("max_gap",))
