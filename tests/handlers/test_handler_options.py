# SPDX-License-Identifier: Apache-2.0
"""Which handler a configuration makes, and what is refused."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from heliograph.handlers import handler_options
from heliograph.handlers.handler_options import HandlerCache


class Recording:
    """A handler that remembers how it was made."""

    def __init__(self, name: str = "default") -> None:
        self.name = name

    def __call__(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
    ) -> None:
        raise AssertionError


class TestHandlerCache:
    def test_a_handler_is_made_once_for_each_configuration(self) -> None:
        made = HandlerCache(Recording)
        one, two = {"name": "one"}, {"name": "two"}
        first, second = made.get(one), made.get(two)
        assert isinstance(first, Recording)
        assert isinstance(second, Recording)
        assert (first.name, second.name) == ("one", "two")
        assert made.get(one) is first
        assert made.get({"name": "one"}) is first, "a file that is read again opens no file anew"
        default = made.get(None)
        assert isinstance(default, Recording)
        assert default.name == "default"

    def test_only_so_many_are_remembered(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(handler_options, "_MAX_CACHED_CONFIGS", 2)
        made = HandlerCache(Recording)
        configs = [{"name": str(number)} for number in range(3)]
        handlers = [made.get(config) for config in configs]
        assert made.get(configs[2]) is handlers[2]
        assert made.get(configs[0]) is not handlers[0]

    @pytest.mark.parametrize(
        ("config", "error", "message"),
        [
            (17, TypeError, "the configuration is int, not a mapping; its options are name, size"),
            ("text", TypeError, "the configuration is str"),
            ({"name": 1, "nmae": 2}, ValueError, "unknown option 'nmae'; did you mean 'name'"),
            ({"size": 1}, ValueError, "the option 'name' is missing; the options are name, size"),
            ({3: 4}, ValueError, "unknown option 3; the options are name, size"),
            (None, ValueError, "the option 'name' is missing"),
        ],
    )
    def test_a_wrong_configuration_is_refused_each_time(
        self, config: Any, error: type[Exception], message: str
    ) -> None:
        def make(name: str, size: int = 1, clock: Any = None) -> Recording:
            raise AssertionError

        made = HandlerCache(make, without=("clock",))
        for _ in range(2):
            with pytest.raises(error, match=message):
                made.get(config)
