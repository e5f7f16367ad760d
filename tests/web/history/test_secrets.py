# SPDX-License-Identifier: Apache-2.0
"""Secrets are omitted or redacted before the page stores anything."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.catalog import Catalog, load_text
from heliograph.catalog._redaction.display_redactor import sensitive_attributes
from heliograph.web._history import DisplayRedactor, History, Series
from tests.support.history_samples import NOW_NS, build_log, build_span, build_worker

MAX_ITEMS = {"traces": 10, "kept": 10, "logs": 10, "series": 10}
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
def test_attribute_with_a_secret_name_is_omitted(name: str) -> None:
    assert DisplayRedactor().attributes({name: "x", "order": 1}) == {"order": 1}


@pytest.mark.parametrize("name", ["gen_ai.usage.input_tokens", "tokenizer", "url.path", "keyboard"])
def test_attribute_with_a_similar_name_is_kept(name: str) -> None:
    assert DisplayRedactor().attributes({name: 5}) == {name: 5}


@pytest.mark.security
def test_sensitive_attributes_come_from_the_catalog() -> None:
    names = sensitive_attributes(Catalog([load_text(CATALOG, "shop.yaml")]))
    assert DisplayRedactor(names).attributes({"shop.card": "4111", "shop.order": 7}) == {
        "shop.order": 7
    }


@pytest.mark.parametrize(
    ("text", "redacted"),
    [
        ("GET /login?token=abc&page=1", "GET /login?token=***&page=1"),
        ("Authorization: Bearer abcdef next", "Authorization: *** next"),
        ("sent bearer abcdefghijkl", "sent bearer ***"),
        ('{"password": "a b", "user": "ann"}', '{"password": "***", "user": "ann"}'),
        ("SERVER=db;UID=ann;PWD=a1", "SERVER=db;UID=ann;PWD=***"),
        ("postgres://ann:pass@db/shop", "postgres://***@db/shop"),
        ("basic auth is on, 5 tokens used", "basic auth is on, 5 tokens used"),
        ("GET /orders/7", "GET /orders/7"),
    ],
)
def test_secrets_in_text_are_redacted(text: str, redacted: str) -> None:
    assert DisplayRedactor().text(text) == redacted
    assert DisplayRedactor().attributes({"url.full": text}) == {"url.full": redacted}


@pytest.mark.security
@pytest.mark.medium
def test_database_file_contains_no_secrets(tmp_path: Path) -> None:
    """The secret is in every part of a span, a log record and a metric."""
    secret = "hunter2"
    text = f"password={secret}"
    events = [(NOW_NS, "exception", {"exception.message": text, "token": secret})]
    span = build_span("a", name=text, message=text, attributes={"cookie": secret}, events=events)
    nested = build_log(
        body={"user": "ann", "password": secret, "all": [text]}, attributes={"q": text}
    )
    series = Series({"name": "n", "from": "1", "attributes": {"token": secret}}, 1.0)
    history = History(tmp_path / "page.sqlite")
    history.write([("t1", span)], [nested, build_log(body=text)], build_worker(), [series])

    assert secret not in str(
        [history.trace("t1"), history.latest(0, MAX_ITEMS), history.metric("n")]
    )
    assert history.latest(0, MAX_ITEMS)["logs"][0][1]["body"] == {
        "user": "ann",
        "all": ["password=***"],
    }
    assert all(secret.encode() not in path.read_bytes() for path in tmp_path.iterdir())


def test_sensitive_names_accumulate_over_time() -> None:
    """A bridge adds its catalogs, but shuts down before its last spans are written."""
    name_sets = [frozenset({"shop.card"}), frozenset({"shop.name"}), frozenset[str]()]
    secrets = DisplayRedactor(lambda: name_sets[0])
    attributes = {"shop.card": "4111", "shop.name": "Ann", "shop.order": 7}
    remaining_keys = []
    while name_sets:
        remaining_keys.append([*secrets.record({"attributes": attributes})["attributes"]])
        name_sets.pop(0)

    assert remaining_keys == [["shop.name", "shop.order"], ["shop.order"], ["shop.order"]]
