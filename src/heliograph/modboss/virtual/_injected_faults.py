# SPDX-License-Identifier: Apache-2.0
"""Fault injection for virtual devices: the faults, and the rules that trigger them.

A fault changes the response to one request. Except with `Refuse` and
`Silence(skip_execution=True)`, the request is still executed: as on a real device, a write takes
effect even if its response is lost. Combined faults always apply in the same order: delay,
exception response, changes to the response, changes to the frame, and disconnect.

A write fault instead changes what a confirmed write does to the registers. A value is first
rounded, then applied after its delay, and finally reverted.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Collection, Container, Iterable, Sequence
from dataclasses import dataclass, fields
from typing import Final, Literal, Self

from heliograph._util.public_classes import set_module
from heliograph.modboss._object_types import OBJECT_TYPES, ObjectType


def check_integer(label: str, value: object, minimum: int, maximum: int) -> int:
    """Return `value` if it is an integer within the inclusive bounds, or raise ValueError."""
    if isinstance(value, bool) or not isinstance(value, int) or not minimum <= value <= maximum:
        raise ValueError(
            f"{label} {value!r} is out of range; expected an integer from {minimum} to {maximum}"
        )
    return value


def _check_duration(label: str, seconds: float) -> None:
    if not 0 <= seconds < math.inf:
        raise ValueError(f"{label}: seconds {seconds!r} must be finite and not negative")


# Longer than a frame header, and not a valid start of a frame in any framing.
_GARBAGE: Final = bytes.fromhex("ff00deadbeef00ff7e7e")


@set_module("heliograph.modboss.virtual")
class InjectedFault:
    """The base class of all faults, which are immutable descriptions of a failure."""

    __slots__ = ()

    def __str__(self) -> str:
        """Return a compact form for logs, such as `Refuse(6)` or `Silence`."""
        arguments = [
            repr(getattr(self, field.name))
            for field in fields(self)  # type: ignore[arg-type]  # every fault is a dataclass
            if getattr(self, field.name) != field.default
        ]
        return type(self).__name__ + (f"({', '.join(arguments)})" if arguments else "")


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Refuse(InjectedFault):
    """Return an exception response instead of executing the request."""

    code: int
    """The exception code, 1 to 255: 2 illegal address, 3 illegal value, 4 failure, 6 busy."""

    def __post_init__(self) -> None:
        check_integer("Refuse: code", self.code, 1, 255)


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Silence(InjectedFault):
    """Send no response, so that the client times out."""

    skip_execution: bool = False
    """Whether to also skip executing the request."""


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Delay(InjectedFault):
    """Delay the response. As on a real device, later requests on the connection have to wait."""

    seconds: float

    def __post_init__(self) -> None:
        _check_duration("Delay", self.seconds)


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class WrongUnit(InjectedFault):
    """Respond with the wrong unit ID."""

    unit: int | None = None
    """The unit ID to respond with. Defaults to the correct ID plus one."""

    def __post_init__(self) -> None:
        if self.unit is not None:
            check_integer("WrongUnit: unit", self.unit, 0, 255)


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class WrongTransaction(InjectedFault):
    """Respond with the wrong transaction ID. This has no effect on RTU and ASCII framing."""

    offset: int = 1
    """The amount added to the correct ID, modulo 65,536."""
    number: int | None = None
    """A fixed ID to respond with instead. Some devices always respond with 0."""

    def __post_init__(self) -> None:
        if self.number is not None:
            check_integer("WrongTransaction: number", self.number, 0, 0xFFFF)


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class WrongCount(InjectedFault):
    """Respond to a read with `count` values in a well-formed frame, padding with zeros."""

    count: int
    """The number of values. At most 127 registers fit in a response."""

    def __post_init__(self) -> None:
        check_integer("WrongCount: count", self.count, 0, 2000)


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Corrupt(InjectedFault):
    """Invert one byte of the frame. With serial framing, this causes a checksum error."""

    index: int = -1
    """The index of the byte. Negative values count from the end, and it is clamped to the frame."""


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Cut(InjectedFault):
    """Truncate the response frame."""

    keep: int = 5
    """The number of bytes to send."""

    def __post_init__(self) -> None:
        check_integer("Cut: keep", self.keep, 0, 512)


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Garbage(InjectedFault):
    """Send bytes that are not a valid frame instead of the response."""

    data: bytes = _GARBAGE


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Close(InjectedFault):
    """Close the connection instead of responding, or after a truncated frame or garbage.

    UDP and serial lines have no connection, so the client just gets no response.
    """

    answered: bool = False
    """Whether to respond first, like devices that accept only one request per connection."""


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Early(InjectedFault):
    """Close the connection if a request arrives too soon after connecting, as some dongles do.

    UDP and serial lines have no connection, so it has no effect there.
    """

    seconds: float = 1.0
    """How long the device needs after connecting before it accepts requests."""

    def __post_init__(self) -> None:
        _check_duration("Early", self.seconds)


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Reset(InjectedFault):
    """Reset the connection (TCP RST) instead of responding, or after a truncated frame or garbage.

    UDP and serial lines have no connection, so the client just gets no response.
    """


class WriteFault(InjectedFault):
    """The base class of the faults that change the effect of a write, and not its response."""

    __slots__ = ()


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class ApplyAfter(WriteFault):
    """Confirm a write immediately, but keep serving the old value for a while."""

    seconds: float
    """The time until the write takes effect, on the device's clock."""

    def __post_init__(self) -> None:
        _check_duration("ApplyAfter", self.seconds)


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Round(WriteFault):
    """Confirm a write, but store the nearest multiple of `step`. This only affects numbers."""

    step: float
    """The resolution in the mapping's unit, or in raw counts for a register without a mapping."""

    def __post_init__(self) -> None:
        if not 0 < self.step < math.inf:
            raise ValueError(f"Round: step {self.step!r} must be finite and positive")


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class RevertAfter(WriteFault):
    """Restore the previous value after a write, as command registers and watchdogs do.

    Another write restarts the countdown, and the value from before the first write is restored.
    """

    seconds: float
    """How long the written value lasts once it has taken effect. With 0, no read ever sees it."""

    def __post_init__(self) -> None:
        _check_duration("RevertAfter", self.seconds)


@set_module("heliograph.modboss.virtual")
class Rule:
    """A fault injection rule, created by `inject`. As a context manager, it is lifted on exit."""

    def __init__(
        self,
        faults: tuple[InjectedFault, ...],
        *,
        object_type: ObjectType | None,
        addresses: Collection[tuple[ObjectType | None, range]] | None,
        count: int | Container[int] | None,
        only: Literal["read", "write"] | None,
        calls: Container[int] | None,
        times: int | None,
        partial: bool = False,
    ) -> None:
        self.faults = faults
        """The faults to inject."""
        self.has_write_faults: bool = any(isinstance(fault, WriteFault) for fault in faults)
        self.matched: int = 0
        """The number of requests that matched the rule."""
        self.fired = 0
        """The number of requests into which the rule injected its faults."""
        self._object_type = object_type
        self._addresses = addresses
        self._count = count
        self._only = only
        self._calls = calls
        self._times = times
        self._partial = partial
        self._is_removed = False

    @property
    def active(self) -> bool:
        """Whether the rule can still fire."""
        return not self._is_removed and (self._times is None or self.fired < self._times)

    def lift(self) -> None:
        """Deactivate the rule. A change that it has already scheduled still takes effect."""
        self._is_removed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.lift()

    def __repr__(self) -> str:
        faults = ", ".join(map(repr, self.faults))
        return f"<Rule {faults}: fired {self.fired} of {self.matched}>"

    def meet(
        self, object_type: ObjectType | None, address: int, count: int, *, writes: bool
    ) -> bool:
        """Count a request if it matches, and return whether the rule should fire."""
        if not self.active or not self._matches(object_type, address, count, writes=writes):
            return False
        self.matched += 1
        return self._calls is None or self.matched in self._calls

    def _matches(
        self, object_type: ObjectType | None, address: int, count: int, *, writes: bool
    ) -> bool:
        if self.has_write_faults and not writes:
            return False
        if self._only is not None and writes != (self._only == "write"):
            return False
        if self._object_type is not None and object_type != self._object_type:
            return False
        expected_count = self._count
        if isinstance(expected_count, int):
            if count != expected_count:
                return False
        elif expected_count is not None and count not in expected_count:
            return False
        if self._addresses is None:
            return True
        end = address + count
        ranges = self._address_ranges(object_type)
        if self._partial and all(address <= span.start and span.stop <= end for span in ranges):
            return False
        return any(address < span.stop and span.start < end for span in ranges)

    def covers(self, object_type: ObjectType, address: int) -> bool:
        """Return whether the rule's write faults apply to an address of a matching request."""
        if self._addresses is None:
            return True
        return any(address in span for span in self._address_ranges(object_type))

    def _address_ranges(self, object_type: ObjectType | None) -> list[range]:
        return [
            span for range_type, span in self._addresses or () if range_type in {None, object_type}
        ]


def combine_faults(rules: Sequence[Rule]) -> tuple[InjectedFault, ...]:
    """Return the write faults of all fired rules, and the other faults of the first with any."""
    winner = next((rule for rule in rules if _changes_response(rule)), None)
    return tuple(
        fault
        for rule in rules
        for fault in rule.faults
        if rule is winner or isinstance(fault, WriteFault)
    )


def find_write_fault[W: WriteFault](
    rules: Sequence[Rule], kind: type[W], object_type: ObjectType, address: int
) -> W | None:
    """Return the first fault of this kind that applies to an address."""
    for rule in rules:
        for fault in rule.faults:
            if isinstance(fault, kind) and rule.covers(object_type, address):
                return fault
    return None


def _changes_response(rule: Rule) -> bool:
    return not all(isinstance(fault, WriteFault) for fault in rule.faults)


@set_module("heliograph.modboss.virtual")
class FaultPlan:
    """The fault injection rules of a device or server. Thread-safe, even while serving."""

    def __init__(self) -> None:
        self._rules: list[Rule] = []
        self._lock = threading.Lock()

    @property
    def rules(self) -> tuple[Rule, ...]:
        """The active rules."""
        with self._lock:
            self._rules = [rule for rule in self._rules if rule.active]
            return tuple(self._rules)

    def inject(
        self,
        *faults: InjectedFault,
        object_type: ObjectType | None = None,
        addresses: int | range | Iterable[int] | None = None,
        places: Iterable[tuple[ObjectType, range]] | None = None,
        count: int | Container[int] | None = None,
        only: Literal["read", "write"] | None = None,
        calls: int | Container[int] | None = None,
        times: int | None = None,
        partial: bool = False,
    ) -> Rule:
        """Add a fault injection rule; see `VirtualDevice.inject`."""
        if not faults:
            raise ValueError("inject: no faults; pass at least one, as in inject(Refuse(2))")
        for fault in faults:
            if not isinstance(fault, InjectedFault):
                raise TypeError(f"inject: {fault!r} is not a fault; pass one such as Refuse(2)")
        if object_type is not None and object_type not in OBJECT_TYPES:
            raise ValueError(
                f"inject: object_type={object_type!r} is invalid; expected one of "
                f"{', '.join(OBJECT_TYPES)}"
            )
        if only not in {None, "read", "write"}:
            raise ValueError(f"inject: only={only!r} is invalid; expected 'read' or 'write'")
        if only == "read" and any(isinstance(fault, WriteFault) for fault in faults):
            raise ValueError("inject: a write fault has no effect on reads; remove only='read'")
        if partial and addresses is None and places is None:
            raise ValueError("inject: partial=True needs a block; pass its names or addresses")
        if times is not None:
            check_integer("inject: times", times, 1, 2**63)
        address_ranges: list[tuple[ObjectType | None, range]] = list(places or ())
        if addresses is not None:
            address_ranges += [(None, span) for span in _to_ranges(addresses)]
        rule = Rule(
            faults,
            object_type=object_type,
            addresses=address_ranges if addresses is not None or places is not None else None,
            count=count,
            only=only,
            calls=(calls,) if isinstance(calls, int) else calls,
            times=times,
            partial=partial,
        )
        with self._lock:
            self._rules.append(rule)
        return rule

    def clear(self) -> None:
        """Lift all rules."""
        with self._lock:
            for rule in self._rules:
                rule.lift()
            self._rules.clear()

    def meet(
        self, object_type: ObjectType | None, address: int, count: int, *, writes: bool
    ) -> tuple[InjectedFault, ...]:
        """Return the faults to inject into a request; see `fire`."""
        return combine_faults(self.fire(object_type, address, count, writes=writes))

    def fire(
        self, object_type: ObjectType | None, address: int, count: int, *, writes: bool
    ) -> list[Rule]:
        """Return the rules that fire for a request.

        These are the first rule that changes the response, and every rule with a write fault. The
        other rules still count the request if it matches them.
        """
        with self._lock:
            self._rules = [rule for rule in self._rules if rule.active]
            fired: list[Rule] = []
            for rule in self._rules:
                if not rule.meet(object_type, address, count, writes=writes):
                    continue
                if rule.has_write_faults or not any(map(_changes_response, fired)):
                    rule.fired += 1
                    fired.append(rule)
            return fired


def _to_ranges(addresses: int | range | Iterable[int]) -> list[range]:
    if isinstance(addresses, int):
        return [range(addresses, addresses + 1)]
    if isinstance(addresses, range) and addresses.step == 1:
        return [addresses]
    return [range(address, address + 1) for address in addresses]
