# SPDX-License-Identifier: Apache-2.0
"""What is left out before anything is stored."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.catalog import Catalog, load_text
from heliograph.web.history import History, Secrets, Series, sensitive_attributes
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker

MOST = {"traces": 10, "kept": 10, "logs": 10, "series": 10}
CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
fields:
  card: {type: string, brief: The card's number, attribute: shop.card, sensitivity: sensitive}
  order: {type: int, brief: The order, attribute: shop.order}
events:
  shop.paid: {brief: An order was paid, metadata: [card, order]}
"""


@pytest.mark.parametrize(
    "name",
    [
        "http.request.header.authorization",
        "http.request.header.set-cookie",
        "user.password",
        "accessToken",
        "db.passwd",
        "mysql_pwd",
        "X-Api-Key",
        "sessionId",
        "SECRET",
    ],
)
def test_names_that_hold_secrets(name: str) -> None:
    assert Secrets().without({name: "x", "order": 1}) == {"order": 1}


@pytest.mark.parametrize("name", ["gen_ai.usage.input_tokens", "tokenizer", "url.path", "keyboard"])
def test_names_that_only_look_like_it(name: str) -> None:
    assert Secrets().without({name: 5}) == {name: 5}


def test_sensitive_attributes_come_from_the_catalog() -> None:
    names = sensitive_attributes(Catalog([load_text(CATALOG, "shop.yaml")]))
    assert Secrets(names).without({"shop.card": "4111", "shop.order": 7}) == {"shop.order": 7}


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        ("GET /login?token=abc&page=1", "GET /login?token=***&page=1"),
        ("Authorization: Bearer abcdef next", "Authorization: *** next"),
        ("sent bearer abcdefghijkl", "sent bearer ***"),
        ('{"password": "a b", "user": "ann"}', '{"password": ***, "user": "ann"}'),
        ("SERVER=db;UID=ann;PWD=a1", "SERVER=db;UID=ann;PWD=***"),
        ("postgres://ann:pass@db/shop", "postgres://***@db/shop"),
        ("basic auth is on, 5 tokens used", "basic auth is on, 5 tokens used"),
        ("GET /orders/7", "GET /orders/7"),
    ],
)
def test_texts_that_say_secrets(text: str, kept: str) -> None:
    assert Secrets().text(text) == kept
    assert Secrets().without({"url.full": text}) == {"url.full": kept}


def test_database_file_contains_no_secrets(tmp_path: Path) -> None:
    """Wherever a span, a log record or a metric says it."""
    secret = "hunter2"
    said = f"password={secret}"
    events = [(NOW_NS, "exception", {"exception.message": said, "token": secret})]
    made = build_span("a", name=said, message=said, attributes={"cookie": secret}, events=events)
    nested = build_log(
        body={"user": "ann", "password": secret, "all": [said]}, attributes={"q": said}
    )
    number = Series({"name": "n", "from": "1", "attributes": {"token": secret}}, 1.0)
    history = History(tmp_path / "page.sqlite")
    history.write([("t1", made)], [nested, build_log(body=said)], build_worker(), [number])

    assert secret not in str([history.trace("t1"), history.latest(0, MOST), history.metric("n")])
    assert history.latest(0, MOST)["logs"][0][1]["body"] == {"user": "ann", "all": ["password=***"]}
    assert all(secret.encode() not in each.read_bytes() for each in tmp_path.iterdir())


def test_names_may_be_known_later_and_none_is_forgotten() -> None:
    """A bridge brings its catalogs, and ends before its last spans are written."""
    known = [frozenset({"shop.card"}), frozenset({"shop.name"}), frozenset[str]()]
    secrets = Secrets(lambda: known[0])
    attributes = {"shop.card": "4111", "shop.name": "Ann", "shop.order": 7}
    found = []
    while known:
        found.append([*secrets.cleaned({"attributes": attributes})["attributes"]])
        known.pop(0)

    assert found == [["shop.name", "shop.order"], ["shop.order"], ["shop.order"]]
