# SPDX-License-Identifier: Apache-2.0
"""Access control of the live page with real servers, a real nginx and a real browser."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, contextmanager, suppress

import pytest
import trustme

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from tests.support.gateway import run_gateway, serve_device
from tests.support.http_client import http_request
from tests.support.ports import free_port
from tests.support.virtual_time import real_time
from tests.web.page.layout_checks import wait_across_reload
from tests.web.page.page_server import PageServer
from tests.web.servers import ServerProcess

pytestmark = pytest.mark.slow

TOKEN = "correct+horse/battery=staple"
SERVERS = {
    "uvicorn": ("uvicorn tests.web.page.locked_shop:asgi --workers 2 --port 0", "startup complete"),
    "gunicorn": (
        "gunicorn tests.web.page.locked_shop:wsgi -b 127.0.0.1:0 -w 2 --preload --access-logfile -",
        "Booting worker",
    ),
}
PROXIES = {
    "HTTP/1.0": "",
    "HTTP/1.1": "proxy_http_version 1.1;",
    "HTTP/1.1 with a header": "proxy_http_version 1.1; proxy_set_header X-Forwarded-Host $host;",
}


@pytest.fixture(scope="module", params=SERVERS)
def service(request, tmp_path_factory):
    command, ready = SERVERS[request.param]
    folder = tmp_path_factory.mktemp(request.param)
    with PageServer(folder, command.split(), ready, "") as running:
        yield running


@pytest.fixture
def nginx(foreign_tool, tmp_path):
    """Start nginx with one `location` block, and return its URL."""
    program = foreign_tool("nginx", "nginx-light")

    @contextmanager
    def run(location, tls):
        trustme.CA().issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(
            tmp_path / "tls.pem"
        )
        port = free_port()
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        (tmp_path / "nginx.conf").write_text(f"""
            daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
            http {{
                access_log access.log;
                {" ".join(f"{kind}_temp_path {kind};" for kind in kinds)}
                ssl_certificate tls.pem; ssl_certificate_key tls.pem;
                server {{ listen 127.0.0.1:{port} {"ssl" if tls else ""}; location {location} }}
            }}""")
        command = [program, "-p", tmp_path, "-c", tmp_path / "nginx.conf", "-e", "stderr"]
        with ServerProcess(command, tmp_path / "nginx.log") as server:
            server.wait_for_port(port)
            yield f"{'https' if tls else 'http'}://127.0.0.1:{port}"

    with ExitStack() as stack:
        yield lambda location, tls=False: stack.enter_context(run(location, tls))


def status(url, **headers):
    return http_request(url, headers=headers).status


@pytest.mark.parametrize("proxy", [None, *PROXIES])
def test_status_of_each_setting(service, nginx, proxy):
    url = service.base_url
    if proxy:
        url = nginx(f"/ {{ proxy_pass {url}; {PROXIES[proxy]} }}")
    expected = {"default": 401, "token": 401, "denied": 403, "authenticated": 200}

    for route in ("latest", "metrics"):
        assert {name: status(f"{url}/{name}/{route}") for name in expected} == expected
        assert status(f"{url}/token/{route}", Authorization=f"Bearer {TOKEN}") == 200
        assert status(f"{url}/default/{route}", **service.bearer) == 200


def log_in_through_proxy(nginx, chromium, link, data_route, access_log):
    """Check that a command's page is locked behind nginx, and that its login leaks no token."""
    upstream, token, _ = link.rsplit("/", 2)
    url = nginx(f"/ops/ {{ proxy_pass {upstream}/; proxy_http_version 1.1; }}") + "/ops/"
    assert status(f"{url}{data_route}") == 401
    with chromium.page(url) as page:
        page.wait("document.readyState === 'complete' && document.querySelector('#login')")
        page.write("#token", token)
        page.click("button")
        wait_across_reload(page, LIVE)
        page.call("Network.clearBrowserCookies")
        wait_across_reload(page, "/Reload the page|Access token/.test(document.body.innerText)")
    assert "/ops/login" in access_log.read_text()
    assert token not in access_log.read_text()


def test_collect_page_requires_a_login(nginx, chromium, tmp_path):
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        log_in_through_proxy(nginx, chromium, page.url, "latest", tmp_path / "access.log")


@real_time
async def test_gateway_page_requires_a_login(nginx, chromium, tmp_path):
    async with (
        serve_device(tmp_path, "coils: {running: {address: 0, codec: boolean}}") as (_, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        link = await run.page_url()
        access_log = tmp_path / "access.log"
        await asyncio.to_thread(log_in_through_proxy, nginx, chromium, link, "state", access_log)


LIVE = "document.body.className === 'live'"


@pytest.mark.parametrize("tls", [False, True])
def test_link_logs_in_and_leaves_no_token_behind(service, nginx, chromium, tmp_path, tls):
    # nginx strips a prefix and doesn't report the scheme, so only the browser knows either.
    url = nginx(f"/ops/ {{ proxy_pass {service.base_url}/; }}", tls) + "/ops/token/"
    with chromium.page("about:blank") as page:
        page.call("Network.clearBrowserCookies")
        page.call("Security.setIgnoreCertificateErrors", {"ignore": True})
        page.call("Page.navigate", {"url": f"{url}#token={TOKEN}"})
        wait_across_reload(page, LIVE)
        assert page.do("location.href") == url
        (cookie,) = page.call("Network.getCookies")["cookies"]
        attributes = [cookie[key] for key in ("path", "httpOnly", "sameSite", "secure")]
        assert attributes == ["/ops/token", True, "Lax", tls]

        page.do(f"location.hash = 'token={TOKEN}'")  # the same link, when already logged in
        wait_across_reload(page, f"location.hash === '' && {LIVE}")
        page.call("Network.clearBrowserCookies")
        page.wait("document.querySelector('#error-banner').innerText.includes('Reload the page')")

    assert "/ops/token/login" in (tmp_path / "access.log").read_text()
    assert "/token/login" in service.read_log()
    for file in (tmp_path / "access.log", *service.log_file.parent.iterdir()):
        with suppress(FileNotFoundError):  # SQLite deletes its temporary files after each write
            assert b"battery" not in file.read_bytes(), file


def test_form_logs_in_and_keeps_the_requested_view(service, chromium):
    url = f"{service.base_url}/token/#metrics"
    with chromium.page("about:blank") as page:
        page.call("Network.clearBrowserCookies")
        page.call("Page.navigate", {"url": url})
        wait_across_reload(
            page, "document.readyState === 'complete' && document.querySelector('#login')"
        )
        page.write("#token", "not-the-right-token")
        page.press("Enter")
        page.wait("document.querySelector('#error').innerText === 'Invalid token.'")
        page.write("#token", TOKEN)
        page.click("button")
        wait_across_reload(page, LIVE)
        assert page.do("location.href") == url
        assert [each for each in page.errors if "401" not in each] == []
