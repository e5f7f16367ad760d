# SPDX-License-Identifier: Apache-2.0
"""Routes that are regular expressions are displayed as templates."""

from __future__ import annotations

import pytest

from tests.support.history_samples import build_span, build_worker


@pytest.mark.parametrize(
    ("route", "expected"),
    [
        ("^orders/$", "orders/"),
        ("^orders/(?P<pk>[^/.]+)/$", "orders/{pk}/"),
        ("api/orders/(?P<pk>[^/.]+)/pay/$", "api/orders/{pk}/pay/"),
        ("api/^orders/(?P<pk>[^/.]+)/$", "api/orders/{pk}/"),
        (r"^orders/(?P<pk>[^/.]+)\.(?P<format>[a-z0-9]+)/?$", "orders/{pk}.{format}"),
        (r"^(?P<version>(v1|v2))/files/(?P<name>[^)]+)\Z", "{version}/files/{name}"),
        (f"^orders/(?P<pk>{'[0-9a-f]' * 32})/pay/$", "orders/{pk}/pay/"),
        ("^$", "/"),
        (r"^archive/(\d+)/$", r"^archive/(\d+)/$"),
        ("orders/<int:number>", "orders/<int:number>"),
        ("/orders/{number}", "/orders/{number}"),
    ],
)
def test_route_is_displayed_as_a_template(history, route, expected):
    span = build_span("a", name=f"GET {route}", kind="server", attributes={"http.route": route})
    history.write([("t", span)], [], build_worker())

    assert [listed["name"] for listed in history.routes()] == [f"GET {expected}"]
    assert history.trace("t")["spans"][0]["attributes"]["http.route"] == route
