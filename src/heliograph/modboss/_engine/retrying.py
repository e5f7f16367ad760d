# SPDX-License-Identifier: Apache-2.0
"""The retry policy for failed Modbus requests: exponential backoff with jitter."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, get_args

from heliograph._util.backoff import exponential_backoff
from heliograph._util.public_classes import set_module
from heliograph._util.randomness import rng
from heliograph._util.records import FrozenRecord
from heliograph.modboss.errors import DeviceError, OptionError, shown
from heliograph.modboss.faults import (
    DeviceBusyError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    LinkClosedError,
    LinkError,
    WriteMismatchError,
)

type RetryOn = type[DeviceError] | tuple[type[DeviceError], ...] | Callable[[DeviceError], object]


@set_module("heliograph.modboss")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class RetryPolicy(FrozenRecord):
    """Which failed requests to retry, how often, and with what exponential backoff.

        RetryPolicy(attempts=5, initial_delay=0.2, retry_on=ReplyTimeoutError)

    The delay starts at `initial_delay` and is multiplied by `factor` after each retry, up to
    `max_delay`. Each delay is shortened by a random fraction of at most `jitter`, so that
    clients that failed together don't retry together. The attempt limit applies to each batch of an
    operation separately.

    Raises:
        OptionError: An option has an invalid value.
    """

    attempts: int = 3
    """Maximum number of attempts per request, including the first."""
    initial_delay: float = 0.1
    """Seconds to wait before the first retry. 0 disables all delays."""
    factor: float = 2.0
    """The backoff multiplier, at least 1."""
    max_delay: float = 5.0
    """Maximum delay in seconds."""
    jitter: float = 0.5
    """Maximum fraction by which a delay is randomly shortened, from 0 to 1."""
    retry_on: RetryOn = DeviceError
    """The errors to retry: an exception class, a tuple of them, or a predicate. Exceptions other
    than `DeviceError` are never retried."""
    sleep: Callable[[float], Awaitable[object] | None] | None = None
    """Called with the delay in seconds; async operations await its result. Defaults to
    `time.sleep`, or to the sleep function of the running async library (asyncio or Trio)."""
    random: Callable[[], float] = field(default_factory=lambda: RetryPolicy._draw_jitter)
    """Returns a random number in [0, 1) for the jitter."""

    @classmethod
    def _draw_jitter(cls) -> float:
        """Return a random number. Unlike `rng.random`, this method is pickled by its name."""
        return rng.random()

    def __post_init__(self) -> None:
        if type(self.attempts) is not int or self.attempts < 1:
            self._raise_invalid("attempts", "a positive integer")
        self._check_range("initial_delay", 0.0)
        self._check_range("max_delay", 0.0)
        self._check_range("factor", 1.0)
        self._check_range("jitter", 0.0, 1.0)
        self._normalize_retry_on()

    def _normalize_retry_on(self) -> None:
        """Validate `retry_on` before the first failure, and turn a list or union into a tuple."""
        retry_on: object = get_args(self.retry_on) or self.retry_on
        if isinstance(retry_on, list | tuple):
            object.__setattr__(self, "retry_on", tuple(retry_on))
            try:
                isinstance(None, tuple(retry_on))
            except TypeError:
                self._raise_invalid("retry_on", "a tuple of exception classes")
        elif not callable(retry_on):
            self._raise_invalid("retry_on", "an exception class, a tuple of them, or a predicate")

    def _check_range(self, option: str, lowest: float, highest: float = math.inf) -> None:
        value = getattr(self, option)
        number = isinstance(value, int | float) and not isinstance(value, bool)
        if not (number and lowest <= value <= highest and value < math.inf):
            bound = f"from {lowest:g}" + (f" to {highest:g}" if highest < math.inf else " upward")
            self._raise_invalid(option, f"a number {bound}")

    def _raise_invalid(self, option: str, expected: str) -> None:
        value = shown(getattr(self, option))
        raise OptionError(f"{option} of a RetryPolicy is {value}; it must be {expected}")

    def retries(self, error: DeviceError) -> bool:
        """Return whether a request that failed with this error should be retried."""
        retryable = self.retry_on
        if isinstance(retryable, type | tuple):
            return isinstance(error, retryable)
        return bool(retryable(error))

    def pause(self, attempt: int) -> float:
        """Return the delay in seconds after the given failed attempt, counting from 1."""
        delay = exponential_backoff(self.initial_delay, attempt - 1, self.max_delay, self.factor)
        return delay * (1 - self.jitter * self.random())


_TRANSIENT_EXCEPTIONS: Final = (DeviceBusyError, GatewayPathError, GatewayTargetError)


def is_transient(error: DeviceError) -> bool:
    """Return whether retrying the request could succeed.

    That is the case if no valid response arrived, the device is busy, or a gateway could not reach
    it. Other exception responses would simply repeat, and an acknowledged request is already being
    processed. A request that a pymodbus client has already retried is not transient either.
    Regardless of this function, a write that may have been executed is never retried.
    """
    if isinstance(error, ExceptionReplyError):
        return isinstance(error, _TRANSIENT_EXCEPTIONS)
    return (
        isinstance(error, LinkError)
        and not isinstance(error, LinkClosedError)
        and not error.repeated
    )


DEFAULT_RETRY: Final = RetryPolicy(attempts=3, initial_delay=0.05, retry_on=is_transient)
"""The default policy of devices: up to three attempts for transient errors."""


def has_unknown_outcome(failure: DeviceError) -> bool:
    """Return whether a failed write may have been executed.

    A custom function's own error, such as `Error("timeout")`, doesn't rule that out.
    """
    is_classified = isinstance(failure, ExceptionReplyError | LinkError | WriteMismatchError)
    return bool(failure.doubt) or not (is_classified or failure.refusal)


def is_final(failure: DeviceError, policy: RetryPolicy | None, *, writes: bool) -> bool:
    """Return whether not to retry. A write with an unknown outcome could be executed twice."""
    return bool(writes and failure.doubt) or not (policy is None or policy.retries(failure))
