# SPDX-License-Identifier: Apache-2.0
"""Handlers redact according to every known catalog, even one that they were not given."""

from __future__ import annotations

import io
import logging
from collections.abc import Callable

import pytest

import heliograph
from heliograph import Telemetry
from heliograph._tools.generators import python
from heliograph.catalog import Catalog, load, load_text
from heliograph.catalog._model import Document
from heliograph.handlers import Console, LogLine

USERS = """
fields: {email: {type: string, brief: Address, attribute: user.email, sensitivity: sensitive}}
events: {users.created: {brief: Created, metadata: [email]}}
"""
BILLING = """
fields:
  to: {type: string, brief: Recipient, attribute: user.email}
  payer: {type: string, brief: Payer, attribute: user.email, context: local}
events: {billing.sent: {brief: Sent, metadata: [to]}}
"""
LINKS = """
fields:
  url: {type: string, brief: Link, attribute: url.full}
  route: {type: string, brief: Route, attribute: http.route}
  callback: {type: string, brief: Callback, attribute: url.full}
  referer: {type: "string[]", brief: Referrers, attribute: http.request.header.referer}
events:
  links.opened: {brief: Opened, metadata: [url, route, referer]}
  links.notified: {brief: Notified, metadata: [callback]}
"""


def parse(name: str, body: str) -> Document:
    return load_text(f"catalog: {name}\nversion: 1.0.0\nbrief: A catalog\n{body}")


def govern(document: Document) -> None:
    Catalog([document]).govern(Telemetry())


def import_typed_module(document: Document) -> None:
    exec(python.render(document), {"__name__": "generated"})


def printed(event: str, metadata: dict[str, object], catalog: Catalog | None = None) -> str:
    output = io.StringIO()
    Console(output, catalog=catalog)(event, {}, metadata)
    return output.getvalue()


@pytest.mark.parametrize("make_known", [govern, import_typed_module])
@pytest.mark.parametrize("order", [1, -1])
def test_field_is_omitted_if_another_catalog_marks_its_attribute_sensitive(
    make_known: Callable[[Document], None], order: int
) -> None:
    for document in [parse("users", USERS), parse("billing", BILLING)][::order]:
        make_known(document)

    assert "ada@" not in printed("billing.sent", {"to": "ada@example.com"})
    assert "to=Berlin" in printed("parcel.sent", {"to": "Berlin"})
    with heliograph.bind(payer="ada@example.com"):
        assert "ada@" not in printed("parcel.sent", {})


@pytest.mark.parametrize("make_known", [govern, import_typed_module])
def test_bound_url_is_redacted_in_every_event(make_known: Callable[[Document], None]) -> None:
    field = "fields: {page: {type: string, brief: Page, attribute: url.full, context: local}}"
    make_known(parse("site", field))

    with heliograph.bind(page="https://h/?token=hunter2"):
        assert "token=***" in printed("mail.sent", {})


@pytest.mark.medium
def test_url_fields_of_different_events_do_not_interfere() -> None:
    metadata: dict[str, object] = {
        "url": "https://a/join/hunter2",
        "route": "/join/{token}",
        "callback": "https://b/",
    }

    line = printed("links.opened", metadata, Catalog([parse("links", LINKS)]))

    assert "https://a/join/***" in line
    assert "https://b/" in line


@pytest.mark.medium
def test_list_of_urls_keeps_its_elements() -> None:
    govern(parse("links", LINKS))

    line = printed("links.opened", {"referer": ["https://a/?token=hunter2", "https://b/"]})

    assert "https://a/?token=***, https://b/" in line


@pytest.mark.medium
@pytest.mark.parametrize("names", [(), ("modboss", "heliograph")])
def test_bound_field_may_share_a_sensitive_key_of_a_built_in_catalog(names: tuple[str]) -> None:
    with heliograph.bind(context="checkout"):
        assert "context=checkout" in printed("mail.sent", {}, load(*names) if names else None)


@pytest.mark.medium
def test_bound_field_is_omitted_if_the_handlers_catalog_has_that_sensitive_key() -> None:
    with heliograph.bind(email="ada@example.com"):
        assert "ada@" not in printed("mail.sent", {}, Catalog([parse("users", USERS)]))


@pytest.mark.medium
def test_sensitive_exception_has_no_traceback(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    body = """
fields: {failure: {key: reason, type: exception, brief: Cause, sensitivity: sensitive}}
events: {bank.declined: {brief: Declined, metadata: [failure]}}
"""
    handler = LogLine(catalog=parse("bank", body), traceback=True)

    handler("bank.declined", {}, {"reason": ValueError("hunter2")})

    assert "bank.declined" in caplog.text
    assert "hunter2" not in caplog.text
