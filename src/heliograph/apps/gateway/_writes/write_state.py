# SPDX-License-Identifier: Apache-2.0
"""The rules for writing to devices, as a state machine without I/O.

A register is not a memory cell. A device may apply a confirmed write seconds later, round it, reset
it, or not allow reading it at all. The gateway therefore follows these rules:

1.  A client gets a success response only if the device confirmed that request, or is known to hold
    those values already. A value that is still settling isn't known.
2.  The proxy validates a request, and then forwards the client's function code and whole block. It
    never confirms a change that it drops (see `block_writes`).
3.  An unchanged value is written too, because it may feed a watchdog or be a command. To protect
    flash memory, a request is skipped if all of its values are known to be unchanged and have `for`
    or `max_per_day`, but never with `repeats`, `timer` or a write-only register.
4.  Once a leased write may have reached the device, the lease ends only when the safe value has
    been written, or when the settled value is neither the leased one (as the device rounded it),
    the previous one nor the safe one, and no restart explains it (see `modboss._links.restarts`).
    A reload that removes the value tries to write the safe value, and so does the last gateway when
    it stops. Giving up takes a second reading, and is always reported. A failed write is never sent
    again, unless a reading has confirmed it.
5.  Read-back waits for the device to settle, without delaying the client's response or a watchdog's
    repeats. A rounded or self-resetting value is reported, and is not an error.
6.  Write-only registers can be written. Since they may be commands, only a confirmed value is
    restored: during its lease, once per outage, and within `MAX_REWRITES` and the daily limit.
7.  `allow` applies to the device that declares it (see `serving.modbus_server`).

They assume that a device applies writes in order, and within `SETTLING_TIME_S`.

The state of one value is a `SetPoint`. Each transition is a function that takes the time and the
device's current value, which is None if it is unknown, and returns the next state:

    Phase      Event                                   Function        Next phase
    any        a client writes                         plan_write      LEASED or IDLE
    any        that write didn't reach the device      roll_back       the one before
    any        that write failed, but may have         mark_failed     LEASED or the one before
    LEASED     time passes                                             EXPIRED
    LEASED     a reload failed to write `safe`         expire          EXPIRED
    LEASED     its age is unknown after a restart      forget_age      EXPIRED
    LEASED     the device lost the value               check           LEASED, after a rewrite
    LEASED     the last gateway stops                  suspend         LEASED, holding `safe`
    LEASED     a gateway starts after that             check           LEASED, after a rewrite
    LEASED     another client changed the value        check           IDLE
    EXPIRED    another client changed the value        check           IDLE
    EXPIRED    the device confirmed the safe value     mark_reverted   REVERTED
    REVERTED   a watchdog's safe value is changed      check           REVERTED, after a write
    REVERTED   time passes, or another client writes   check           IDLE

In any phase, a value is *settling* from a change until `settle` accepts a reading as its outcome.
A reading can show sooner that the write has been applied, so that it is no longer *in flight*.
`set_points` and `leases` perform the I/O, and store each state before the write that it describes.
"""

from __future__ import annotations

import enum
import math
import time
from collections.abc import Mapping
from dataclasses import MISSING, asdict, dataclass, fields, replace
from typing import Any, Final

from heliograph.apps.gateway._config.alarm_limits import to_finite_float
from heliograph.apps.gateway._config.gateway_config import WriteRule
from heliograph.apps.gateway._exception_codes import BUSY, RefusedError
from heliograph.modboss._links.restarts import Restart

SETTLING_TIME_S: Final = 10.0
"""How long a device may take to apply a write. Slow inverters are reported to take a few."""
VERIFY_INTERVAL_S: Final = 10.0
"""How often a leased value is read back to verify that the device still holds it."""
WATCHDOG_INTERVAL_S: Final = 5.0
"""How often a leased value is rewritten to a device with a watchdog. Chosen to stay below watchdog
timeouts, which are 10 seconds or more."""
MIN_CLOCK_OFFSET_S: Final = 2.0
"""The smallest offset that counts as a clock step, or as clock skew between gateways."""
MAX_REWRITES: Final = 3
"""How many times a value that the device lost is restored before the client has to renew it.
Without a limit, competing with another client that resets it would wear out the device's memory."""
_MAX_READ_BACK_DELAY_S: Final = 60.0
"""How long a value without a lease is read back. Later readings say little about the write."""
_INDEFINITE_S: Final = 1e10
"""How long the safe value is rewritten to a device with a watchdog: in effect, until replaced,
even if the clock was still in 1970 when the lease ended."""
_UNKNOWN_AGE_S: Final = 2e10
"""How far a record of unknown age is backdated, so that it precedes the others on any clock."""
_SECONDS_PER_DAY: Final = 86400
_OUTDATED_COPY: Final = "another gateway wrote it, and may have changed it since"


class Phase(enum.Enum):
    """The state of a value's lease."""

    IDLE = enum.auto()
    """There is no lease."""
    LEASED = enum.auto()
    """The gateway maintains the client's value."""
    EXPIRED = enum.auto()
    """The safe value is due, and the device has not confirmed it yet."""
    REVERTED = enum.auto()
    """The device has confirmed the safe value, and the gateway is watching it."""


class Action(enum.Enum):
    """What the gateway must do after a periodic check."""

    NONE = enum.auto()
    REPEAT = enum.auto()
    """Write the value again to feed the device's watchdog."""
    RESTORE = enum.auto()
    """Write the value again because the device lost it."""
    REVERT = enum.auto()
    """Write the safe value, and call `mark_reverted` once the device has confirmed it."""
    SUSPEND = enum.auto()
    """Write the safe value, and call `suspend` once the device has confirmed it."""
    GIVE_UP = enum.auto()
    """Report that another client has overwritten the value."""
    ABANDON = enum.auto()
    """Report that the device has ignored every write of the safe value."""
    REFUSE = enum.auto()
    """Report that a lost value may not be restored. The lease still ends in the safe value."""


class Adjustment(enum.Enum):
    """Why a settled value differs from the written one. The values are reported as the reason."""

    ROUNDED = "the device rounded or limited the value"
    RESET = "the device reset the value or kept the previous one"
    CHANGED = "the device applied the value, but it changed again while settling"


@dataclass(frozen=True, slots=True)
class SetPoint:
    """A value written to a device, and the state of its lease.

    The attribute names are also the keys in the state file and in messages to other gateways.
    Records of earlier releases lack those with a default. Times are in seconds since the epoch.

    Attributes:
        value: The value that the device should hold.
        before: The device's value before the gateway changed it, to which it may fall back.
        safe: The value to write when the lease expires.
        until: When the lease expires, or 0 if there is no lease.
        reverted: Whether the lease has expired and `value` is now the safe value. In that case,
            `until` is when the gateway stops watching for changes by other clients.
        writer: The client or user that requested the write.
        gateway: The gateway that performed the write.
        day: The day to which `writes` applies, in days since the epoch.
        writes: The number of writes on that day.
        at: When this record was last updated. If two gateways' records conflict, the later wins.
        replaced: The value that `value` replaced, which the device keeps if it ignores the write.
        rounded: What the device made of `value`, or None if it isn't known to differ.
        settles_at: When the device must have applied `value`, or 0 once it has settled.
        ambiguous: Whether the device may show `value` before it has applied the latest write,
            because it held that value before or earlier writes were still settling.
        applied: Whether a reading has shown the write, although the device may still adjust it.
        rewrites: How many times the gateway has restored `value` since the client wrote it.
        confirmed: Whether the device has confirmed a write of `value` during this lease. It is only
            tracked for write-only values without a watchdog.
        failed: The value of a failed write, which a reading can confirm until it has settled.
        suspended: Whether the last gateway has written the safe value before it stopped, so that
            the next one to poll the device has to restore `value`.
        rolled_back_by: The gateway that has withdrawn a write with this record, if any.
        rolled_back_s: How much older than `at` the state is that the rollback has reinstated.
    """

    device: str
    mapping: str
    value: Any
    before: Any
    safe: Any
    until: float
    reverted: bool
    writer: str
    gateway: str
    day: int
    writes: int
    at: float
    replaced: Any = None
    rounded: Any = None
    settles_at: float = 0.0
    ambiguous: bool = False
    applied: bool = False
    rewrites: int = 0
    confirmed: bool = False
    failed: Any = None
    suspended: bool = False
    rolled_back_by: str = ""
    rolled_back_s: float = 0.0

    @classmethod
    def from_message(cls, message: Mapping[str, Any]) -> SetPoint:
        """Parse a record from the state file or from another gateway.

        Raises:
            ValueError: The record is not a valid set point.
        """
        required = [field.name for field in fields(cls) if field.default is MISSING]
        if all(name in message for name in required):
            point = cls(**{name: message[name] for name in cls.__slots__ if name in message})
            strings = (point.device, point.mapping, point.writer, point.gateway)
            times = (point.until, point.at, point.settles_at, point.rolled_back_s)
            numbers = (*times, point.day, point.writes, point.rewrites)
            has_strings = all(isinstance(string, str) for string in strings)
            if has_strings and None not in map(to_finite_float, numbers):
                return point
        raise ValueError(f"invalid set point: {str(message)[:200]}")

    def to_message(self) -> dict[str, Any]:
        """Serialize to a dict, adding the current time so that peers can correct for clock skew."""
        return {**asdict(self), "now": time.time()}

    @property
    def key(self) -> tuple[str, str]:
        """The names of the device and the mapping."""
        return self.device, self.mapping

    @property
    def settling(self) -> bool:
        """Whether the outcome of the latest change has not been read back yet."""
        return bool(self.settles_at)

    @property
    def in_flight(self) -> bool:
        """Whether a reading may not show the latest change yet."""
        return self.settling and not self.applied

    @property
    def owes_safe_value(self) -> bool:
        """Whether there is a lease, running or expired, that has yet to end in the safe value."""
        return bool(self.until) and not self.reverted

    @property
    def may_hold_leased_value(self) -> bool:
        """Whether the device has yet to confirm the safe value since it got the leased one."""
        return self.owes_safe_value and not self.suspended

    @property
    def has_unknown_age(self) -> bool:
        """Whether `forget_age` has backdated this record."""
        return self.at < -_UNKNOWN_AGE_S / 2

    def phase(self, now: float) -> Phase:
        """Return the state of the lease."""
        if not self.until:
            return Phase.IDLE
        if self.reverted:
            return Phase.REVERTED
        return Phase.LEASED if now < self.until else Phase.EXPIRED

    def count_writes(self, now: float) -> int:
        """Return the number of writes today."""
        return self.writes if self.day == now // _SECONDS_PER_DAY else 0

    def matches(self, current: Any) -> bool:
        """Return whether `current` is the value, as written or as the device rounded it."""
        return _is_one_of(current, self.value, self.rounded)

    def is_rounding(self, current: Any) -> bool:
        """Return whether the device is known to round the value to `current`."""
        return _is_one_of(current, self.rounded)

    def is_fallback(self, current: Any) -> bool:
        """Return whether `current` is a previous value or the safe one."""
        return _is_one_of(current, self.before, self.replaced, self.safe)

    def supersedes(self, other: SetPoint) -> bool:
        """Return whether this record wins a conflict with another gateway's."""
        return self._version_against(other) > other._version_against(self)

    def _version_against(self, other: SetPoint) -> float:
        # A rollback only withdraws its own gateway's write. It must not erase a lease that another
        # gateway has granted on the other side of a partition.
        if self.rolled_back_by in ("", other.gateway):
            return self.at
        return self.at - self.rolled_back_s

    def shift_clock(self, offset_s: float) -> SetPoint:
        """Convert the timestamps to a clock that is `offset_s` ahead, ignoring small offsets."""
        if abs(offset_s) < MIN_CLOCK_OFFSET_S:
            return self
        return replace(
            self,
            until=self.until + offset_s if self.until else 0.0,
            settles_at=self.settles_at + offset_s if self.settles_at else 0.0,
            at=self.at if self.has_unknown_age else self.at + offset_s,
        )


def _is_one_of(current: Any, *values: Any) -> bool:
    """Return whether a reading equals one of `values`, counting NaN, a common default, as equal."""
    if isinstance(current, float) and math.isnan(current):
        return any(isinstance(value, float) and math.isnan(value) for value in values)
    return current is not None and current in values


@dataclass(frozen=True, slots=True)
class Write:
    """A client's request to write one value, after validation."""

    device: str
    mapping: str
    value: Any
    writer: str
    gateway: str
    readable: bool = True


@dataclass(frozen=True, slots=True)
class Plan:
    """How to handle a `Write`.

    Attributes:
        point: The state to store before anything is sent.
        required: Whether the device must receive the request. If none of a request's values require
            that, it is skipped.
        changes: Whether the write may change the device's value, rather than just repeat it.
    """

    point: SetPoint
    required: bool
    changes: bool


@dataclass(frozen=True, slots=True)
class Step:
    """The result of a reading: the state to store, then what to do and what to report."""

    point: SetPoint
    action: Action = Action.NONE
    adjustment: Adjustment | None = None
    refusal: str | None = None
    """The reason for `Action.REFUSE`."""


# -- Writes by clients ----------------------------------------------------------------------------


def plan_write(
    point: SetPoint | None, write: Write, rule: WriteRule, current: Any, now: float
) -> Plan:
    """Decide how to handle a client's write. Pass `current` to `settle` first.

    With `for` or `max_per_day`, a repeated command to a readable register that resets itself is
    skipped while the register still shows it. Other repeats within the settling time are sent, but
    may be neither logged nor counted. Such a register needs `mode: w`.

    Raises:
        RefusedError: The value has reached its daily write limit.
    """
    today = int(now // _SECONDS_PER_DAY)
    unchanged = is_known_to_hold(point, write.value, current, now)
    resets_device_timer = rule.repeats or rule.timer is not None
    if point is None:
        point = SetPoint(
            device=write.device,
            mapping=write.mapping,
            value=None,
            before=current,
            safe=rule.safe,
            until=0.0,
            reverted=False,
            writer=write.writer,
            gateway=write.gateway,
            day=today,
            writes=0,
            at=0.0,
        )
    is_current = point.failed is None and point.phase(now) is not Phase.EXPIRED
    same_value = point.value == write.value and is_current
    # A duplicate must not prolong the settling time, or a client that keeps repeating its value
    # would prevent it from ever becoming known.
    duplicate = same_value and point.in_flight and now < point.settles_at
    renewal = same_value and resets_device_timer and (current is None or point.matches(current))
    changes = not (unchanged or duplicate or renewal)
    confirmed = point.confirmed and same_value and point.phase(now) is Phase.LEASED

    writes = point.count_writes(now)
    feeds_watchdog = rule.repeats and same_value and point.is_fallback(current)
    if changes and not feeds_watchdog:
        writes += 1
        if rule.max_per_day is not None and writes > rule.max_per_day:
            text = f"{write.mapping} has reached its daily write limit of {rule.max_per_day}"
            raise RefusedError(BUSY, text)

    if changes:
        point = _start_change(point, write.value, current, now, readable=write.readable)
    elif point.value != write.value:  # another client has already written this value
        point = replace(point, value=write.value, before=current, replaced=None, rounded=None)
    point = replace(
        point,
        safe=rule.safe,
        until=now + rule.lease if rule.lease else 0.0,
        reverted=False,
        writer=write.writer,
        gateway=write.gateway,
        day=today,
        writes=writes,
        rewrites=0,
        confirmed=confirmed,
        suspended=False,
        rolled_back_by="",
        at=_next_version(point, now),
    )
    may_skip = unchanged and rule.skips_unchanged
    return Plan(point, required=not may_skip, changes=changes)


def is_known_to_hold(point: SetPoint | None, value: Any, current: Any, now: float) -> bool:
    """Return whether the device holds `value`, and no earlier write can still change that."""
    if current is None or current != value:
        return False
    if point is None:
        return True
    if point.in_flight or point.suspended:
        return False
    if point.phase(now) is Phase.EXPIRED and point.safe != value:
        return False  # the safe value may have been sent without a confirmation
    # A duplicate of a different value may have been sent just before the settling time ended.
    return bool(point.value == value) or now >= point.at + SETTLING_TIME_S


def roll_back(point: SetPoint | None, attempted: SetPoint, now: float) -> SetPoint:
    """Undo `plan_write` for a write that certainly didn't reach the device.

    The result is newer than `attempted`, so that it also replaces the other gateways' copies.
    """
    if point is None:
        point = replace(attempted, value=None, until=0.0, settles_at=0.0, writes=0, at=0.0)
    changed_at = point.at - point.rolled_back_s if point.rolled_back_by else point.at
    at = _next_version(attempted, now)
    return replace(point, at=at, rolled_back_by=attempted.gateway, rolled_back_s=at - changed_at)


def mark_failed(
    point: SetPoint | None, attempted: SetPoint, current: Any, now: float, *, readable: bool
) -> SetPoint:
    """Undo `plan_write` for a write that failed, but may have reached a device that held `current`.

    A lease keeps its value and its expiry, and a new one gets the safe value. Because `value` is
    never the failed one, a release that ignores `failed` doesn't write it either.

    A reading can only confirm the latest failed value, and may do so by coincidence. Until the
    value has settled, another client's change goes unrecognized. The failed write may also have
    restarted the device's timer, or left it unset.
    """
    if attempted.until and (point is None or not point.owes_safe_value):
        point = replace(attempted, value=attempted.safe, replaced=attempted.value, rounded=None)
    elif point is None or not (point.owes_safe_value or point.in_flight):
        point = replace(attempted, value=None, rounded=current)  # a bit that no lease may carry
    # A reading proves nothing if the device may have held the value already.
    is_confirmable = current is not None and attempted.value not in (current, point.value)
    return replace(
        point,
        at=_next_version(attempted, now),
        rolled_back_by="",
        day=attempted.day,
        writes=attempted.writes,
        failed=attempted.value if is_confirmable else None,
        settles_at=now + SETTLING_TIME_S if readable else 0.0,
        ambiguous=True,
        applied=False,
        confirmed=attempted.confirmed,
    )


def mark_confirmed(point: SetPoint) -> SetPoint:
    """Note that the device has confirmed a write-only value, which may therefore be restored."""
    return replace(point, confirmed=True, at=_next_version(point))


def expire(point: SetPoint, now: float) -> SetPoint:
    """End a lease's term early, so that only the safe value is written from now on."""
    return replace(point, until=min(point.until, now), at=_next_version(point, now))


def suspend(point: SetPoint, now: float) -> SetPoint:
    """Note that a running lease's device has confirmed the safe value from a stopping gateway."""
    at = _next_second(point, now)
    return replace(point, suspended=True, settles_at=0.0, failed=None, at=at)


def forget_age(point: SetPoint) -> SetPoint:
    """End the lease of a stored record of unknown age, and let current records supersede it."""
    at = point.at if point.has_unknown_age else math.floor(point.at) - _UNKNOWN_AGE_S
    if not point.owes_safe_value:  # backdate it twice, so that a due safe value takes precedence
        return point if point.has_unknown_age else replace(point, at=at - _UNKNOWN_AGE_S)
    return replace(point, until=1.0, at=at)  # in the past on any clock; 0 would mean no lease


def predates_undated(point: SetPoint, undated: SetPoint, now: float) -> bool:
    """Return whether `undated` is a record of unknown age that `point` is too old to supersede.

    The gateway that holds `point` may have been off when a lease began or ended. Both `point` and
    `now` are on its clock, which proves nothing if it hasn't reached the original timestamp.
    """
    if point.owes_safe_value and undated.owes_safe_value and point.value == undated.value:
        return False  # it is the same lease
    return undated.has_unknown_age and 0 < point.at < undated.at % _UNKNOWN_AGE_S <= now


def mark_sent(point: SetPoint, now: float) -> SetPoint:
    """Restart the settling time after a change was sent, since the request may have been slow."""
    if not point.settling:
        return point
    return replace(point, settles_at=now + SETTLING_TIME_S, at=_next_version(point))


def _start_change(
    point: SetPoint, value: Any, current: Any, now: float, *, readable: bool
) -> SetPoint:
    """Return the state in which `value` is on its way to a device that holds `current`."""
    held = current
    if held is None:  # without a reading, assume that the previous write still applies
        held = point.value if point.rounded is None else point.rounded
    holds_earlier_write = point.in_flight or point.suspended or point.matches(held)
    same_value = point.value == value
    if same_value and holds_earlier_write:
        replaced = point.replaced
    else:
        replaced = point.value if point.in_flight else held
    return replace(
        point,
        value=value,
        before=point.before if holds_earlier_write else current,
        replaced=replaced,
        rounded=point.rounded if same_value else None,
        settles_at=now + SETTLING_TIME_S if readable else 0.0,
        ambiguous=point.in_flight or current in (None, value),
        applied=False,
        failed=None,
        suspended=False,
    )


def _next_version(point: SetPoint, now: float = -math.inf) -> float:
    """Return an `at` that supersedes `point`.

    Without `now`, it supersedes nothing else, such as a renewal on the other side of a partition.
    """
    return max(now, math.nextafter(point.at, math.inf))


def _next_second(point: SetPoint, now: float) -> float:
    """Like `_next_version` without `now`, but still newer once `forget_age` has truncated it."""
    return _next_version(point, min(now, point.at + 1))


# -- Read-back and leases -------------------------------------------------------------------------


def settle(point: SetPoint, current: Any, now: float) -> Step:
    """Take a reading that started at `now` as the outcome of the latest change, if it is final.

    This never gives up a lease. An unexpected value could also come from another client, but taking
    it for the device's rounding errs on the side of writing the safe value.
    """
    if not point.settling:
        return Step(point)
    if _is_one_of(current, point.failed):
        # It settles again, because a repeat of the lease's value may still be in flight.
        confirmed = _start_change(point, point.failed, current, now, readable=True)
        return Step(replace(confirmed, at=_next_version(point)))
    settled = replace(point, settles_at=0.0, failed=None, at=_next_version(point))
    if now < point.settles_at:
        if point.applied or point.ambiguous or current != point.value:
            return Step(point)
        # Some devices show a client's value at first, and limit it a moment later.
        written_by_gateway = point.reverted or point.rewrites > 0
        return Step(settled if written_by_gateway else replace(point, applied=True))
    if current is None:
        needs_outcome = point.phase(now) in {Phase.LEASED, Phase.EXPIRED}
        return Step(point if needs_outcome else settled)
    if point.matches(current) or _is_read_back_overdue(point, now):
        return Step(settled)
    if point.failed is not None and point.value == point.safe and point.phase(now) is Phase.LEASED:
        return Step(expire(point, now))  # the failed write left no other value to maintain
    if point.phase(now) is Phase.EXPIRED and current == point.safe:
        return Step(settled)  # the safe value may have been sent without a confirmation
    if point.is_fallback(current):
        return Step(settled, adjustment=Adjustment.RESET)
    adjustment = Adjustment.CHANGED if point.applied else Adjustment.ROUNDED
    return Step(replace(settled, rounded=current), adjustment=adjustment)


def _is_read_back_overdue(point: SetPoint, now: float) -> bool:
    return not point.owes_safe_value and now > point.settles_at + _MAX_READ_BACK_DELAY_S


def _is_closer_rounding(point: SetPoint, current: Any) -> bool:
    """Return whether `current` is a likelier rounding of the value than the one on record.

    That one may have come from another client, before a repeat of the value overwrote it.
    """
    if point.is_fallback(current):
        return False
    if not all(isinstance(number, int | float) for number in (point.value, point.rounded, current)):
        return False
    return bool(0 < abs(current - point.value) < abs(point.rounded - point.value))


def apply_rule(point: SetPoint, rule: WriteRule | None) -> SetPoint:
    """Adopt the safe value of the current rule. If that has none, the lease keeps its original."""
    if rule is None or rule.safe is None or rule.safe == point.safe:
        return point
    return replace(point, safe=rule.safe)


def is_check_due(point: SetPoint, rule: WriteRule | None, now: float, elapsed_s: float) -> bool:
    """Return whether to call `check`, given the time since the previous check or write."""
    phase = point.phase(now)
    if phase is Phase.IDLE and (not point.settling or _is_read_back_overdue(point, now)):
        return False
    interval_s = WATCHDOG_INTERVAL_S if rule is not None and rule.repeats else VERIFY_INTERVAL_S
    if phase is Phase.EXPIRED:  # revert promptly, then back off if that keeps failing
        interval_s = min(interval_s, (now - point.until) / 10)
    settling_time_ended = point.settling and now - elapsed_s < point.settles_at <= now
    return settling_time_ended or elapsed_s >= interval_s


def is_write_due(point: SetPoint, rule: WriteRule | None, now: float) -> bool:
    """Return whether the device is owed the safe value or a repeat, whatever it holds."""
    phase = point.phase(now)
    return phase is Phase.EXPIRED or (phase is not Phase.IDLE and rule is not None and rule.repeats)


def check(
    point: SetPoint,
    rule: WriteRule | None,
    current: Any,
    now: float,
    *,
    gateway: str,
    restart: Restart,
    readable: bool = True,
    stopping: bool = False,
) -> Step:
    """Decide what to do about a periodic reading.

    Args:
        point: The current state.
        rule: The value's rule, or None if a reload has removed it.
        current: The device's value, or None if it is unknown.
        now: When the reading started.
        gateway: The name of the gateway that is checking.
        restart: Whether the device has restarted since the last write or matching reading, in
            which case it may have a default value that the lease has never seen.
        readable: False for a write-only value.
        stopping: Whether the gateway is stopping, and no other one will take over the device.
    """
    step = settle(point, current, now)
    phase = point.phase(now)
    if phase is Phase.IDLE:
        return step
    policy = _repair_policy(point, rule, gateway, restart)
    if phase is Phase.LEASED and stopping:
        return _check_before_stop(step, current, now, policy, restart, readable=readable)
    if phase is Phase.LEASED and step.point.suspended and rule is not None:
        if rule.forbids(point.value) is not None:  # its limits were changed during the stop
            return Step(expire(point, now))
        may_be_default = policy.repeats or restart is Restart.ASSUMED
        if not _is_unfamiliar(point, current) or (policy.responsible and may_be_default):
            return _resume(point, now, gateway)
        if restart is Restart.UNDECIDED:
            return step
        if policy.responsible:  # another client has changed the safe value during the stop
            return Step(_give_up(point, now), Action.GIVE_UP)
    # A suspended lease has had its safe value, so an unfamiliar one is left even after an outage.
    is_undisturbed = point.suspended or (policy.responsible and restart is Restart.NONE)
    if phase is Phase.EXPIRED and is_undisturbed and _is_overruled(step, rule, current, now):
        return Step(_give_up(step.point, now), Action.GIVE_UP)
    if _is_revert_due(step.point, rule, now):
        return replace(step, action=Action.REVERT)
    lease_removed = rule is None or rule.lease is None
    watch_ended = phase is Phase.REVERTED and (now >= point.until or lease_removed)
    if not watch_ended:
        step = _correct_rounding(step, current)
    elif not step.point.settling and step.adjustment is None:
        return Step(replace(step.point, until=0.0))

    if not (readable or policy.repeats):
        return _check_write_only(step.point, rule, now, policy, restart)
    if _is_outcome_unexpected(point, step, restart):
        # This is either rounding or the default after a restart. Another write tells them apart,
        # so discard the reading instead of recording it as the rounded value.
        if policy.assumes_restart and policy.refusal is None:
            return _restore(point, now, repeats=policy.repeats)
        if restart is Restart.UNDECIDED:
            step = Step(point)
    if step.point.settling or current is None or step.point.matches(current):
        return replace(step, action=Action.REPEAT if policy.repeats else Action.NONE)
    if restart is Restart.UNDECIDED and not step.point.is_fallback(current):
        return step  # a later check can tell a restart from another client's change
    return _handle_different_value(step, current, now, policy)


@dataclass(frozen=True, slots=True)
class _RepairPolicy:
    """What the checking gateway may do if the device doesn't hold the value.

    Attributes:
        repeats: Whether the device has a watchdog.
        responsible: Whether this gateway's copy of the value is known to be current.
        assumes_restart: Whether to blame a restart of the device, rather than another client.
        refusal: Why this gateway may not write the value again, or None if it may.
    """

    repeats: bool
    responsible: bool
    assumes_restart: bool
    refusal: str | None


def _repair_policy(
    point: SetPoint, rule: WriteRule | None, gateway: str, restart: Restart
) -> _RepairPolicy:
    # During a lease, only the gateway that wrote the value corrects it, because another one may
    # have a stale value after a network partition. Any gateway feeds a watchdog, though.
    repeats = rule is not None and rule.repeats
    responsible = point.reverted or point.gateway == gateway
    if repeats:
        refusal = None
    elif rule is None:
        refusal = "it no longer has a write rule"
    elif not responsible:
        refusal = _OUTDATED_COPY
    elif point.rewrites >= MAX_REWRITES:
        refusal = f"it has been restored {MAX_REWRITES} times already"
    else:
        refusal = None
    assumes_restart = restart is Restart.ASSUMED or (responsible and restart is Restart.UNOBSERVED)
    return _RepairPolicy(repeats, responsible, assumes_restart, refusal)


def _check_write_only(
    point: SetPoint, rule: WriteRule | None, now: float, policy: _RepairPolicy, restart: Restart
) -> Step:
    """Restore a write-only value after an outage that the gateway has seen. It may be a command."""
    is_restorable = point.confirmed and point.phase(now) is Phase.LEASED
    if restart is not Restart.ASSUMED or not is_restorable:
        return Step(point)
    refusal = policy.refusal
    max_per_day = None if rule is None else rule.max_per_day
    if max_per_day is not None and point.count_writes(now) >= max_per_day:
        refusal = f"it has reached its daily write limit of {max_per_day}"
    if refusal is not None:
        return Step(point, Action.REFUSE, refusal=refusal)
    return _restore(point, now, repeats=False, readable=False)


def _is_overruled(step: Step, rule: WriteRule | None, current: Any, now: float) -> bool:
    """Return whether only another client explains the reading at the end of a lease."""
    point = _correct_rounding(step, current).point
    # The device's timer ends with the lease, and its watchdog may have fired if this check is late.
    is_late = now > point.until + WATCHDOG_INTERVAL_S
    if rule is not None and (rule.timer is not None or (rule.repeats and is_late)):
        return False
    return _is_unfamiliar(point, current)


def _is_unfamiliar(point: SetPoint, current: Any) -> bool:
    """Return whether the device holds a value that none of the gateway's writes explains."""
    is_familiar = point.matches(current) or point.is_fallback(current)
    return current is not None and not point.settling and not is_familiar


def _check_before_stop(
    step: Step, current: Any, now: float, policy: _RepairPolicy, restart: Restart, *, readable: bool
) -> Step:
    """Write the safe value during a lease, unless another client may have changed the value."""
    point = _correct_rounding(step, current).point
    if point.suspended:
        return step
    if _is_unfamiliar(point, current) and restart is not Restart.ASSUMED:
        if policy.responsible and restart is Restart.NONE:
            # Otherwise, the next start would take the value for a default, and overwrite it.
            return Step(_give_up(point, now), Action.GIVE_UP)
        return step
    # The next start must neither repeat a command nor restore a copy that may be outdated.
    is_current = policy.responsible or (point.matches(current) and step.adjustment is None)
    return replace(step, action=Action.SUSPEND if readable and is_current else Action.REVERT)


def _resume(point: SetPoint, now: float, gateway: str) -> Step:
    """Restore a suspended lease's value, without counting that as a rewrite or a daily write."""
    restoring = _restore(point, now, repeats=True).point
    resumed = replace(restoring, gateway=gateway, rewrites=point.rewrites)
    return Step(resumed, Action.RESTORE)


def _is_revert_due(point: SetPoint, rule: WriteRule | None, now: float) -> bool:
    """Return whether the lease has expired, or a reload has changed a watchdog's safe value."""
    if point.reverted:
        return rule is not None and rule.repeats and point.value != point.safe
    return point.phase(now) is Phase.EXPIRED


def _correct_rounding(step: Step, current: Any) -> Step:
    """Record `current` as the rounded value if it is a likelier one than the one on record."""
    if step.point.settling or not _is_closer_rounding(step.point, current):
        return step
    corrected = replace(step.point, rounded=current, at=_next_version(step.point))
    return Step(corrected, adjustment=Adjustment.ROUNDED)


def _is_outcome_unexpected(point: SetPoint, step: Step, restart: Restart) -> bool:
    """Return whether `step` settled `point` on an unfamiliar value, with rewrites to spare."""
    is_unfamiliar = step.adjustment in {Adjustment.ROUNDED, Adjustment.CHANGED}
    # A device that rounds values and closes idle connections would otherwise use up all rewrites.
    max_rewrites = 1 if restart is Restart.UNOBSERVED else MAX_REWRITES
    return point.settling and is_unfamiliar and point.rewrites < max_rewrites


def _handle_different_value(step: Step, current: Any, now: float, policy: _RepairPolicy) -> Step:
    """Restore, keep or give up a value that has settled, but that the device doesn't hold."""
    point = step.point
    is_lost = point.is_fallback(current) or policy.assumes_restart
    # Without a watchdog, the safe value is only rewritten if it never took effect.
    worth_restoring = not point.reverted or policy.repeats or step.adjustment is Adjustment.RESET
    if is_lost and policy.refusal is None and worth_restoring:
        return _restore(point, now, repeats=policy.repeats)
    if not point.reverted and (is_lost or not policy.responsible):
        return replace(step, action=Action.REFUSE, refusal=policy.refusal or _OUTDATED_COPY)
    ended = _give_up(point, now)
    if step.adjustment is Adjustment.RESET:
        return Step(ended, Action.ABANDON, step.adjustment)
    # Another client wrote the value, or another gateway during a partition. Only that writer may
    # revert it, so give up the lease.
    return Step(ended, Action.GIVE_UP, step.adjustment)


def _give_up(point: SetPoint, now: float) -> SetPoint:
    """End a lease without superseding a later one from the other side of a partition."""
    return replace(point, until=0.0, suspended=False, at=_next_second(point, now))


def _restore(point: SetPoint, now: float, *, repeats: bool, readable: bool = True) -> Step:
    writes = point.count_writes(now)
    restoring = replace(
        point,
        settles_at=now + SETTLING_TIME_S if readable else 0.0,
        ambiguous=False,
        applied=False,
        rewrites=point.rewrites + 1,
        suspended=False,
        day=int(now // _SECONDS_PER_DAY),
        writes=writes if repeats else writes + 1,
        rolled_back_by="",
        at=_next_version(point, now),
    )
    return Step(restoring, Action.RESTORE)


def needs_safe_write(point: SetPoint, rule: WriteRule | None, current: Any, now: float) -> bool:
    """Return whether ending a lease takes a write, which it does unless the lease was on `safe`."""
    if rule is not None and (rule.repeats or rule.timer is not None):
        return True
    return point.value != point.safe or not is_known_to_hold(point, point.safe, current, now)


def mark_reverted(
    point: SetPoint, rule: WriteRule | None, current: Any, now: float, *, read_back: bool
) -> SetPoint:
    """End a lease after the device has confirmed the safe value.

    Args:
        point: The current state.
        rule: The value's rule, or None if a reload has removed it.
        current: The device's value before the write.
        now: When the device confirmed the write.
        read_back: Whether the safe value was written to a readable register.
    """
    if rule is None or rule.lease is None:
        watch_until = 0.0
    else:
        watch_until = now + (_INDEFINITE_S if rule.repeats else rule.lease)
    return replace(
        _start_change(point, point.safe, current, now, readable=read_back),
        until=watch_until,
        reverted=True,
        rewrites=0,
        confirmed=False,
        rolled_back_by="",
        at=_next_version(point, now),
    )
