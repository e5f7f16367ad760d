# SPDX-License-Identifier: Apache-2.0
"""Creation and caching of handlers from their configuration."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from heliograph import Telemetry
from heliograph.handlers import _handler_options as handler_options
from heliograph.handlers import json_line
from heliograph.handlers._handler_options import HandlerCache


class RecordingHandler:
    """A handler that records its constructor's arguments."""

    def __init__(self, name: str = "default") -> None:
        self.name = name

    def __call__(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
    ) -> None:
        raise AssertionError


class TestHandlerCache:
    def test_handler_is_created_once_per_config(self) -> None:
        cache = HandlerCache(RecordingHandler)
        one, two = {"name": "one"}, {"name": "two"}
        first, second = cache.get(one), cache.get(two)
        assert isinstance(first, RecordingHandler)
        assert isinstance(second, RecordingHandler)
        assert (first.name, second.name) == ("one", "two")
        assert cache.get(one) is first
        assert cache.get({"name": "one"}) is first, "a file that is read again opens no file anew"
        default = cache.get(None)
        assert isinstance(default, RecordingHandler)
        assert default.name == "default"

    def test_cache_is_bounded(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(handler_options, "_MAX_CACHED_CONFIGS", 2)
        cache = HandlerCache(RecordingHandler)
        configs = [{"name": str(number)} for number in range(3)]
        handlers = [cache.get(config) for config in configs]
        assert cache.get(configs[2]) is handlers[2]
        assert cache.get(configs[0]) is not handlers[0]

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
    def test_invalid_config_is_rejected_every_time(
        self, config: Any, error: type[Exception], message: str
    ) -> None:
        def make(name: str, size: int = 1, clock: Any = None) -> RecordingHandler:
            raise AssertionError

        cache = HandlerCache(make, without=("clock",))
        for _ in range(2):
            with pytest.raises(error, match=message):
                cache.get(config)


@pytest.mark.medium
def test_equal_config_is_relative_to_the_new_working_directory(
    telemetry: Telemetry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for directory in tmp_path / "first", tmp_path / "second":
        directory.mkdir()
        monkeypatch.chdir(directory)
        telemetry.attach("file", "shop.tick", json_line, {"path": "events.jsonl"}, replace=True)
        telemetry.execute("shop.tick", {})
        assert (directory / "events.jsonl").read_text().count("shop.tick") == 1


@pytest.mark.medium
def test_attaching_an_equal_config_applies_new_sensitive_fields(
    telemetry: Telemetry, shop_catalog: Path
) -> None:
    config = {"path": "events.jsonl", "catalog": "shop.yaml"}
    telemetry.attach("file", "shop.order.placed", json_line, config)
    text = shop_catalog.read_text()
    shop_catalog.write_text(text.replace("Id of the order", "ID, sensitivity: sensitive"))

    telemetry.attach("file", "shop.order.placed", json_line, {**config}, replace=True)
    telemetry.execute("shop.order.placed", {}, {"order_id": "A-17"})

    assert "A-17" not in Path("events.jsonl").read_text()
