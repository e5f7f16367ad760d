# SPDX-License-Identifier: Apache-2.0
"""The HTTP transport's setup, and how it reads a response."""

from __future__ import annotations

import base64
import errno
import time
from urllib.parse import quote

import pytest

from heliograph.otel.delivery import http_transport
from heliograph.otel.delivery.delivery_policy import ExportStatus
from heliograph.otel.delivery.transport import Poster
from heliograph.otel.settings.configuration import Options, resolve_settings
from tests.support.scripted_collector import RESPONSE_TYPES, Response


@pytest.fixture
def create_poster():
    """A factory for posters of spans, which are closed after the test."""
    posters = []

    def create(endpoint):
        settings = resolve_settings(Options(endpoint=endpoint), {}, strict=True)
        posters.append(Poster("traces", settings.destinations["traces"], "test"))
        return posters[-1]

    yield create
    for poster in posters:
        poster.close()


@pytest.mark.parametrize(("password", "encoding"), [("sécret", "latin-1"), ("secret€", "utf-8")])
def test_non_ascii_password_is_sent(password, encoding, create_poster, receiver):
    poster = create_poster(f"http://user:{quote(password)}@127.0.0.1:{receiver.port}")

    assert poster.post(b"").status is ExportStatus.DELIVERED
    credentials = receiver.received[0].headers["authorization"].removeprefix("Basic ")
    assert base64.b64decode(credentials).decode(encoding) == f"user:{password}"


@pytest.mark.medium
def test_unencodable_proxy_password_is_not_reported(create_poster, receiver, monkeypatch):
    proxy = f"http://user:{quote('secret€')}@127.0.0.1:{receiver.port}"
    monkeypatch.setattr(http_transport, "find_proxy", lambda _endpoint: proxy)

    result = create_poster(receiver.endpoint()).post(b"")

    assert "latin-1" in result.text
    assert "secret" not in result.text


def test_setup_is_retried_after_running_out_of_file_descriptors(
    create_poster, receiver, monkeypatch
):
    def fail(*_args):
        raise OSError(errno.EMFILE, "Too many open files")

    poster = create_poster(receiver.endpoint())
    with monkeypatch.context() as patch:
        patch.setattr(http_transport, "create_pool_manager", fail)
        assert poster.post(b"").status is ExportStatus.RETRYABLE

    assert poster.post(b"").status is ExportStatus.DELIVERED


@pytest.mark.skipif(not hasattr(time, "tzset"), reason="needs time.tzset")
def test_retry_after_date_without_a_zone_is_utc(create_poster, receiver, monkeypatch):
    date = time.asctime(time.gmtime(time.time() + 1000))
    receiver.enqueue(Response(503, headers={"Retry-After": date}))
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "JST-9")
            time.tzset()
            result = create_poster(receiver.endpoint()).post(b"")
    finally:
        time.tzset()

    assert result.retry_after == pytest.approx(1000, abs=200)


def test_partial_success_message_is_one_short_line(create_poster, receiver):
    response = RESPONSE_TYPES["traces"]()
    response.partial_success.error_message = "too\nold\x1b " * 1000
    receiver.enqueue(Response(body=response.SerializeToString()))

    text = create_poster(receiver.endpoint()).post(b"").text

    assert text.startswith("too old too old")
    assert len(text) <= 300
