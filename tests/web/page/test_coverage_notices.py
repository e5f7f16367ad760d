# SPDX-License-Identifier: Apache-2.0
"""In a browser, the page says which instance it shows, and when its data is out of date."""

from __future__ import annotations

import itertools
import socket
import threading
from contextlib import contextmanager

import pytest
from werkzeug.serving import make_server

from heliograph.web._history import History
from heliograph.web._page.authorization import authorize_wsgi, require_authorization
from heliograph.web._page.page_routes import page_routes
from heliograph.web._wsgi import application
from tests.support.history_samples import build_span, build_worker
from tests.web.page.layout_checks import assert_no_overflow, text_is_visible

pytestmark = pytest.mark.slow


@pytest.fixture
def create_replica(tmp_path, monkeypatch):
    """Return the routes of a page on a host, which has recorded one request."""

    def create(host, status="unset", database=None):
        history = History(tmp_path / f"{database or host}.sqlite")
        request = build_span("request", name=f"GET /{host}", kind="server", status=status)
        history.write([(f"trace-of-{host}", request)], [], build_worker())
        with monkeypatch.context() as patch:
            patch.setattr(socket, "gethostname", lambda: host)
            return page_routes(history, lambda: {"catalogs": [], "entries": [], "faults": []})

    return create


@contextmanager
def serve(app):
    server = make_server("127.0.0.1", 0, app)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}/"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


class LoadBalancer:
    """A WSGI application that passes the requests for each path to its replicas in turn."""

    def __init__(self, *replicas):
        self.use(*replicas)

    def use(self, *replicas):
        self._applications = [application(routes) for routes in replicas]
        self._turns = {}

    def __call__(self, environ, start_response):
        turns = self._turns.setdefault(environ["PATH_INFO"], itertools.cycle(self._applications))
        return next(turns)(environ, start_response)


def test_page_stays_on_one_of_two_replicas_and_warns(chromium, create_replica):
    second = create_replica("web-2")
    balancer = LoadBalancer(create_replica("web-1", "error"), second)
    with serve(balancer) as url, chromium.page(url) as page:
        page.wait(text_is_visible("#instances-warning", "only shows one, on web-1"))
        page.wait(text_is_visible("#overview-title", "1 of 1 request failed on this instance"))
        page.wait(text_is_visible("#waterfall", "GET /web-1"))
        assert_no_overflow(page)

        balancer.use(second)
        page.wait(text_is_visible("#recording-status", "host web-2"))
        page.wait(text_is_visible("#overview-title", "No failures in 1 request on this instance"))


def test_single_instance_is_named_without_a_warning(chromium, create_replica):
    with serve(application(create_replica("web-1"))) as url, chromium.page(url) as page:
        page.wait(text_is_visible("#recording-status", "host web-1"))
        page.wait(text_is_visible("#waterfall", "GET /web-1"))
        assert page.do("document.querySelector('#instances-warning').hidden")
        assert page.errors == []


def test_new_host_name_with_the_same_database_is_not_another_instance(chromium, create_replica):
    """A container gets a new host name when it is recreated, but keeps its volume."""
    balancer = LoadBalancer(create_replica("web-1", database="volume"))
    with serve(balancer) as url, chromium.page(url) as page:
        page.wait(text_is_visible("#recording-status", "host web-1"))

        balancer.use(create_replica("web-2", database="volume"))
        page.wait(text_is_visible("#recording-status", "host web-2"))
        assert page.do("document.querySelector('#instances-warning').hidden")


def test_failing_access_check_replaces_the_headline(chromium, create_replica):
    outage = threading.Event()

    def is_staff(_):
        if outage.is_set():
            raise ConnectionError("the database is down")
        return True

    routes = require_authorization(create_replica("web-1"))
    app = application(routes, lambda environ: authorize_wsgi(is_staff, environ))
    with serve(app) as url, chromium.page(url) as page:
        page.wait(text_is_visible("#overview-title", "No failures"))

        outage.set()
        page.wait(text_is_visible("#stream", "access check failing"))
        assert page.text("#overview-title") == "Current status unknown"
        assert "The access check failed" in page.text("#error-banner")

        outage.clear()
        page.wait(text_is_visible("#overview-title", "No failures"))
