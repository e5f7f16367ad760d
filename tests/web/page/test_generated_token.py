# SPDX-License-Identifier: Apache-2.0
"""The storage and the announcement of a page's generated token."""

from __future__ import annotations

import os
import pty
import re
import runpy
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heliograph import web
from heliograph.web._page import generated_token, live_page
from heliograph.web._page.generated_token import load_token
from tests.support.http_client import http_request
from tests.support.page_tokens import read_token
from tests.support.processes import clean_environment
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.web.asgi_client import call_asgi, http_scope
from tests.web.page.page_server import PageServer

PLANTED = "a-token-that-someone-else-has-chosen"


@pytest.fixture
def home(tmp_path, monkeypatch):
    """An empty home directory, with an empty temporary directory next to it."""
    for name in ("home", "tmp"):
        (tmp_path / name).mkdir()
    monkeypatch.delenv("XDG_STATE_HOME")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "tmp"))
    return tmp_path / "home"


@pytest.mark.security
def test_token_is_stored_privately_and_reused(home):
    token = load_token("shop")

    assert load_token("shop") == token
    assert list((home / ".local/state/heliograph").iterdir()) == [token.file]
    assert [path.stat().st_mode & 0o777 for path in (token.file, token.file.parent)] == [
        0o600,
        0o700,
    ]
    assert token.value not in repr(token)


def test_deleting_the_file_rotates_the_token(home):
    token = load_token("shop")
    token.file.unlink()

    assert load_token("shop").value != token.value


@pytest.mark.security
def test_services_have_different_tokens(home, tmp_path, monkeypatch, caplog):
    def start(program, name):
        caplog.clear()
        monkeypatch.setattr(live_page, "_service_name", lambda: name)
        (tmp_path / program).write_text("from heliograph import web\nweb.wsgi(page=True)")
        runpy.run_path(str(tmp_path / program))
        return read_token(caplog.text)

    monkeypatch.setattr(sys, "__stderr__", None)  # pytest may run in a terminal
    tokens = [
        start("app.py", "shop"),
        start("app.py", "bank"),
        start("a.py", ""),
        start("b.py", ""),
    ]
    assert start("tasks.py", "shop") == tokens[0]
    monkeypatch.chdir(home)
    tokens.append(start("app.py", "shop"))

    assert len(set(tokens)) == len(tokens)


@pytest.mark.medium
def test_concurrent_workers_agree_on_one_token(home, monkeypatch):
    barrier = threading.Barrier(8, timeout=WAIT_TIMEOUT_S)
    create_file = generated_token._create_file

    def create_together(file):
        barrier.wait()
        create_file(file)

    monkeypatch.setattr(generated_token, "_create_file", create_together)
    with ThreadPoolExecutor(barrier.parties) as pool:
        [token] = set(pool.map(load_token, ["shop"] * barrier.parties))

    assert list(token.file.parent.iterdir()) == [token.file]


@pytest.mark.security
@pytest.mark.parametrize(("content", "mode"), [(PLANTED, 0o644), (PLANTED, 0o620), ("", 0o600)])
def test_exposed_or_invalid_file_is_ignored(home, tmp_path, caplog, content, mode):
    file = tmp_path / "gateway.page"
    file.write_text(content)
    file.chmod(mode)

    token = load_token("gateway", file)

    assert token.value != content
    assert token.file.is_relative_to(home)
    assert f"Ignoring {file}" in caplog.text


@pytest.mark.security
def test_file_of_another_user_is_ignored(home, tmp_path, monkeypatch):
    file = tmp_path / "gateway.page"
    file.touch(0o600)
    file.write_text(PLANTED)
    assert load_token("gateway", file).value == PLANTED

    monkeypatch.setattr(generated_token, "user_id", lambda: os.geteuid() + 1)

    assert load_token("gateway", file).value != PLANTED


@pytest.mark.parametrize("problem", ["missing", "world-writable", "unwritable"])
def test_unusable_home_falls_back_to_the_temporary_directory(home, tmp_path, problem):
    if problem == "missing":
        home.rmdir()
    elif problem == "world-writable":
        home.chmod(0o777)
    else:
        (home / ".local").touch()  # permissions wouldn't stop root

    token = load_token("shop")

    assert token.file.is_relative_to(tmp_path / "tmp")
    assert load_token("shop") == token
    assert home.exists() is (problem != "missing")


@pytest.mark.security
def test_page_stays_locked_if_no_directory_is_writable(home, tmp_path, monkeypatch, caplog):
    home.rmdir()
    monkeypatch.setattr("tempfile.tempdir", os.devnull)
    monkeypatch.setattr(sys, "__stderr__", None)

    app = web.asgi(page=web.Page(directory=tmp_path / "page"))

    for headers in ([], [(b"authorization", b"Bearer ")]):
        assert call_asgi(app, http_scope("/latest", headers=headers))[0] == 401
    assert "can't be stored" in caplog.text


ANNOUNCE = """
import sys
from heliograph.web._page.generated_token import load_token

token = load_token("shop")
token.announce("It is on", f"link={token.value}", print, to_private_file=sys.argv[1] == "True")
"""


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("stderr", "to_private_file", "prints_link"),
    [
        ("terminal", False, True),
        pytest.param("pipe", True, False, marks=pytest.mark.security),
        ("private file", False, False),
        ("private file", True, True),
        ("readable file", True, False),
    ],
)
def test_link_is_not_written_to_logs(stderr, to_private_file, prints_link):
    # Only its owner can enter `tmp_path`, which would make every file private.
    with tempfile.NamedTemporaryFile() as file:
        Path(file.name).chmod(0o600 if stderr == "private file" else 0o644)
        if stderr.endswith("file"):
            reader, writer = os.open(file.name, os.O_RDONLY), os.open(file.name, os.O_WRONLY)
        else:
            reader, writer = pty.openpty() if stderr == "terminal" else os.pipe()
        with (
            os.fdopen(reader, "rb", buffering=0) as output,
            os.fdopen(writer, "wb", buffering=0) as stream,
        ):
            command = [sys.executable, "-c", ANNOUNCE, str(to_private_file)]
            logged = subprocess.check_output(
                command, stderr=stream, env=clean_environment(), text=True
            )
            stream.write(b"end\n")
            printed = output.readline().decode()

    token = load_token("shop")
    assert (token.value in printed) is prints_link
    assert logged == ("" if prints_link else f"It is on and its token is in {token.file}\n")


SERVERS = {
    "gunicorn": "gunicorn tests.web.page.locked_shop:wsgi -b 127.0.0.1:0 -w 2",
    "gunicorn --preload": "gunicorn tests.web.page.locked_shop:wsgi -b 127.0.0.1:0 -w 2 --preload",
    "uvicorn": "uvicorn tests.web.page.locked_shop:asgi --port 0 --workers 2",
}


@pytest.mark.slow
@pytest.mark.parametrize("server", SERVERS)
def test_workers_share_the_token_and_restarts_keep_it(tmp_path, server):
    state = str(tmp_path / "state")
    ready = "startup complete" if server == "uvicorn" else "Booting worker"
    tokens = set()
    for _ in range(2):
        command = SERVERS[server].split()
        with PageServer(tmp_path, command, ready, "/default/", XDG_STATE_HOME=state) as service:
            url = f"{service.page_url}latest"
            assert {http_request(url, headers=service.bearer).status for _ in range(20)} == {200}
            assert http_request(url).status == 401
            service.wait_for_log("its token is in", count=1 if "preload" in server else 2)
        assert len(set(re.findall("its token is in .+", service.read_log()))) == 1
        assert service.token not in service.read_log()
        tokens.add(service.token)

    assert len(tokens) == 1
