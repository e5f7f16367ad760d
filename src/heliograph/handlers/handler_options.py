# SPDX-License-Identifier: Apache-2.0
"""Handlers made from the configuration that a file gives to a plain function."""

from __future__ import annotations

from inspect import Parameter, signature
from typing import TYPE_CHECKING, Any, Final, TypeVar

from heliograph._core.validation import config_check
from heliograph._util.files.problems import did_you_mean

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from heliograph.typing import Handler

_H = TypeVar("_H", bound="Handler")

# Our choice: so many configurations are remembered by a handler function; others are made again.
_REMEMBERED: Final = 256


class Made:
    """Handlers made from configurations, each once, so that a file can name a plain function.

    A configuration is recognised by its identity: a changed one is not made again. Equal ones share
    a handler. Else, each time that a program reads its file again would leave an open file behind.

    Args:
        make: Makes a handler; the options of a configuration are its arguments.
        without: Those of its arguments that a configuration can't have.
    """

    __slots__ = ("_made", "_make", "_options", "_required")

    def __init__(self, make: Callable[..., Handler], without: Iterable[str] = ()) -> None:
        taken = signature(make).parameters
        self._make = make
        self._options = [name for name in taken if name not in without]
        self._required = [name for name in taken if taken[name].default is Parameter.empty]
        self._made: dict[int, tuple[Any, dict[str, Any], Handler]] = {}

    def checked(self, function: _H) -> _H:
        """Decorate the plain function, so that `attach` checks the configuration at once."""
        function.__dict__["check_config"] = self.check
        return function

    def check(self, config: object) -> None:
        """Refuse a configuration with which the handler can't work.

        `by` raises what is wrong for good, and this an `OSError` if, for example, a folder is
        missing.
        """
        check = config_check(self.by(config))
        if check is not None:
            check(config)

    def by(self, config: object) -> Handler:
        """Return the handler that a configuration describes; None describes the default one."""
        # The configuration is kept beside the handler, so that no other object gets its identity.
        known = self._made.get(id(config))
        if known is None:
            if len(self._made) >= _REMEMBERED:
                self._made.clear()
            options = self._given(config)
            alike = [made for _, given, made in [*self._made.values()] if given == options]
            handler = alike[0] if alike else self._make(**options)
            known = self._made.setdefault(id(config), (config, options, handler))
        return known[2]

    def _given(self, config: object) -> dict[str, Any]:
        options: dict[str, Any] = {}
        known = ", ".join(self._options)
        if config is not None:
            try:
                options = dict(config)  # type: ignore[call-overload]  # refused if it can't be
            except (TypeError, ValueError):
                raise TypeError(
                    f"the configuration is {type(config).__name__}, not a mapping; "
                    f"its options are {known}"
                ) from None
        for key in options:
            if key not in self._options:
                fix = did_you_mean(str(key), self._options, f"the options are {known}")
                raise ValueError(f"unknown option {key!r}; {fix}")
        for key in self._required:
            if key not in options:
                raise ValueError(f"the option {key!r} is missing; the options are {known}")
        return options
