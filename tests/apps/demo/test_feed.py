# SPDX-License-Identifier: Apache-2.0
"""A feed returns the current version of every item that changed since a sequence number."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.apps.demo.web import Feed

UNLIMITED = 10**9


def changes(feed: Feed, number: int = 0, max_chars: int = UNLIMITED) -> list[tuple[str, str, Any]]:
    items = feed.since(number, max_chars)
    return [(item.topic, item.key, json.loads(item.data)) for item in items]


def test_new_feed_is_empty() -> None:
    assert Feed({"a": 1}).since(0, UNLIMITED) == []


def test_updated_item_replaces_the_old_one_and_comes_last() -> None:
    feed = Feed({"device": 5})
    feed.put("device", "boiler", 1)
    feed.put("device", "chiller", 2)
    feed.put("device", "boiler", 3)

    assert changes(feed) == [("device", "chiller", 2), ("device", "boiler", 3)]
    assert changes(feed, 2) == [("device", "boiler", 3)]
    assert changes(feed, 3) == []


def test_identical_content_is_not_a_change() -> None:
    feed = Feed({"device": 5})
    feed.put("device", "boiler", {"by": ["g1"]})
    feed.put("device", "boiler", {"by": ["g1"]})

    assert feed.number == 1


def test_full_topic_only_evicts_from_itself() -> None:
    feed = Feed({"log": 2, "head": 1})
    feed.put("head", "", "begin")
    for number in range(5):
        feed.put("log", str(number), number)

    assert changes(feed) == [("head", "", "begin"), ("log", "3", 3), ("log", "4", 4)]


def test_least_recently_changed_item_is_evicted_first() -> None:
    feed = Feed({"series": 2})
    feed.put("series", "alive", 1)
    feed.put("series", "dead", 1)
    feed.put("series", "alive", 2)
    feed.put("series", "new", 1)

    assert [key for _, key, _ in changes(feed)] == ["alive", "new"]


def test_size_limit_splits_the_changes_into_nonempty_parts() -> None:
    feed = Feed({"log": 10})
    for number in range(4):
        feed.put("log", str(number), "x" * 98)  # a hundred characters with the quotes

    assert [key for _, key, _ in changes(feed, 0, 150)] == ["0", "1"]
    assert [key for _, key, _ in changes(feed, 2, 1)] == ["2"]


def test_item_is_one_line_of_ascii_json() -> None:
    feed = Feed({"log": 1})
    feed.put("log", 'a"\n', {"text": "two\nlines\r\u2028 and \ud800"})
    [item] = feed.since(0, UNLIMITED)

    assert item.text().isascii()
    assert len(item.text().splitlines()) == 1
    assert json.loads(item.text()) == ["log", 'a"\n', {"text": "two\nlines\r\u2028 and \ud800"}]


def test_unknown_topic_raises_key_error() -> None:
    with pytest.raises(KeyError):
        Feed({"log": 1}).put("lag", "", None)


def test_feeds_have_distinct_run_ids() -> None:
    assert Feed({}).run != Feed({}).run


@pytest.mark.medium
@given(
    puts=st.lists(st.tuples(st.sampled_from("ab"), st.integers(0, 5), st.integers(0, 3))),
    poll_points=st.lists(st.integers(0, 60), max_size=5),
)
def test_client_that_polls_occasionally_receives_every_retained_item(
    puts: list[tuple[str, int, int]], poll_points: list[int]
) -> None:
    feed = Feed({"a": 3, "b": 4})
    seen: dict[tuple[str, str], Any] = {}
    number = 0

    def poll() -> int:
        at = number
        while items := feed.since(at, 2):
            assert [item.number for item in items] == sorted(item.number for item in items)
            at = items[-1].number
            seen.update({(item.topic, item.key): json.loads(item.data) for item in items})
        return at

    for index, (topic, key, data) in enumerate(puts):
        feed.put(topic, str(key), data)
        if index in poll_points:
            number = poll()
    number = poll()

    assert number == feed.number
    for item in feed.since(0, UNLIMITED):
        assert seen[item.topic, item.key] == json.loads(item.data)
