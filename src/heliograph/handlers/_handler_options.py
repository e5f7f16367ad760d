# SPDX-License-Identifier: Apache-2.0
"""Create and cache handler instances from the configuration passed to a handler function."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from inspect import Parameter, signature
from typing import Any, Final, NamedTuple

from heliograph._argument_checks import config_check
from heliograph._util.files.problems import did_you_mean
lazy from heliograph._core.protocols import Handler

# The cache is cleared when it reaches this size.
_MAX_CACHED_CONFIGS: Final = 256


class _CacheEntry(NamedTuple):
    config: object
    """Keeps the configuration alive, so that its ID can't be reused."""
    options: dict[str, Any]
    directory: str | None
    """The working directory that the paths in the options are relative to."""
    handler: Handler


class HandlerCache:
    """Creates one handler per configuration, so that a file can refer to a plain function.

    Configurations are looked up by identity, so mutating one has no effect. Equal configurations
    share a handler if the working directory is the same; otherwise, every reload of a
    configuration file would leak an open file.

    Args:
        factory: The handler's constructor, which receives the options as keyword arguments.
        without: Constructor arguments that can't be set in a configuration.
    """

    __slots__ = ("_cache", "_factory", "_options", "_required")

    def __init__(self, factory: Callable[..., Handler], without: Iterable[str] = ()) -> None:
        parameters = signature(factory).parameters
        self._factory = factory
        self._options = [name for name in parameters if name not in without]
        self._required = [
            name for name in parameters if parameters[name].default is Parameter.empty
        ]
        self._cache: dict[int, _CacheEntry] = {}

    def validated[H: Handler](self, function: H) -> H:
        """Decorate a handler function so that `attach` validates its configuration."""
        function.__dict__["check_config"] = self.check
        return function

    def check(self, config: object) -> None:
        """Validate a configuration.

        Permanent errors are raised by `get`. This method also raises `OSError` for problems that
        may be temporary, such as a missing directory.
        """
        check = config_check(self.get(config, reload_catalogs=True))
        if check is not None:
            check(config)

    def get(self, config: object, *, reload_catalogs: bool = False) -> Handler:
        """Return the handler for a configuration, or the default handler for None.

        Args:
            config: The handler's options.
            reload_catalogs: Whether to read the catalogs again if an equal configuration's handler
                is reused, because they may have marked more fields as sensitive since then.
        """
        entry = self._cache.get(id(config))
        if entry is None:
            if len(self._cache) >= _MAX_CACHED_CONFIGS:
                self._cache.clear()
            options = self._parse_options(config)
            directory = None
            with suppress(OSError):  # the working directory was deleted
                directory = os.getcwd()  # noqa: PTH109 - only a cache key
            handler = self._find_equal(options, directory)
            if handler is None:
                handler = self._factory(**options)
            elif reload_catalogs:
                self._factory(**options)  # a new handler adds its catalogs to the shared policy
            entry = _CacheEntry(config, options, directory, handler)
            entry = self._cache.setdefault(id(config), entry)
        return entry.handler

    def _find_equal(self, options: dict[str, Any], directory: str | None) -> Handler | None:
        for entry in list(self._cache.values()):  # a copy, because other threads may add entries
            if entry.options == options and entry.directory == directory:
                return entry.handler
        return None

    def _parse_options(self, config: object) -> dict[str, Any]:
        options: dict[str, Any] = {}
        option_names = ", ".join(self._options)
        if config is not None:
            try:
                options = dict(config)  # type: ignore[call-overload]  # errors are handled below
            except TypeError, ValueError:
                raise TypeError(
                    f"the configuration is {type(config).__name__}, not a mapping; "
                    f"its options are {option_names}"
                ) from None
        for key in options:
            if key not in self._options:
                fix = did_you_mean(str(key), self._options, f"the options are {option_names}")
                raise ValueError(f"unknown option {key!r}; {fix}")
        for key in self._required:
            if key not in options:
                raise ValueError(f"the option {key!r} is missing; the options are {option_names}")
        return options
