# SPDX-License-Identifier: Apache-2.0
"""The doctor checks the MQTT broker and the token for Home Assistant."""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
import trustme
from websockets.sync.server import serve

from tests.apps.doctor.support import (
    diagnose,
)
from tests.support.mqtt import Broker
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S


def connack(code: int) -> bytes:
    return bytes([0x20, 2, 0, code])


def suback(code: int) -> bytes:
    """Return the response to the first subscription."""
    return bytes([0x90, 3, 0, 1, code])


@contextmanager
def scripted_broker(*responses: bytes) -> Iterator[str]:
    """Send one response to each packet of one client, disconnect at the next, and yield the URL."""

    def serve_client(server: socket.socket) -> None:
        connection, _ = server.accept()
        with connection, suppress(OSError):
            for response in (*responses, b""):
                connection.recv(4096)
                connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(WAIT_TIMEOUT_S)
        thread = Thread(target=serve_client, args=(server,))
        thread.start()
        yield f"mqtt://127.0.0.1:{server.getsockname()[1]}"
        thread.join()


@pytest.mark.parametrize(
    ("responses", "status", "blames_login"),
    [
        pytest.param([connack(0), suback(1)], "ok", False, id="accepted"),
        pytest.param([connack(0), suback(0x80)], "failed", False, id="subscription rejected"),
        pytest.param([connack(0)], "failed", False, id="closed on subscription"),
        pytest.param([], "failed", False, id="closed on connect"),
        pytest.param([connack(3)], "failed", False, id="server unavailable"),
        pytest.param([connack(4)], "failed", True, id="bad password"),
        pytest.param([connack(5)], "failed", True, id="not authorized"),
    ],
)
def test_login_is_only_blamed_if_the_broker_rejects_it(
    tmp_path: Path, responses: list[bytes], status: str, blames_login: bool
) -> None:
    with scripted_broker(*responses) as url:
        (finding,) = diagnose(tmp_path, "broker", mqtt={"broker": url, "home_assistant": True})

    assert finding.status == status
    assert ("password" in finding.fix) == blames_login


@pytest.mark.thorough
@pytest.mark.parametrize(("allowed", "status"), [("true", "ok"), ("false", "failed")])
def test_login_at_mosquitto_is_verified(
    tmp_path: Path, foreign_tool: Any, allowed: str, status: str
) -> None:
    program = foreign_tool("mosquitto", "mosquitto")
    with Broker(program, tmp_path, f"allow_anonymous {allowed}") as broker:
        (finding,) = diagnose(tmp_path, "broker", mqtt={"broker": broker.url, "user": "gateway"})

    assert finding.status == status
    assert ("mqtt.user" in finding.fix) == (status == "failed")


def test_unreachable_broker_fails(tmp_path: Path) -> None:
    (finding,) = diagnose(tmp_path, "broker", mqtt={"broker": f"mqtt://127.0.0.1:{free_port()}"})

    assert finding.status == "failed"
    assert "start the broker" in finding.fix


def test_ca_file_in_der_format_is_named(tmp_path: Path) -> None:
    (tmp_path / "ca.crt").write_bytes(
        ssl.PEM_cert_to_DER_cert(trustme.CA().cert_pem.bytes().decode())
    )
    mqtt = {"broker": f"mqtts://127.0.0.1:{free_port()}", "ca_file": "ca.crt"}

    (finding,) = diagnose(tmp_path, "broker", mqtt=mqtt)

    assert finding.status == "failed"
    assert "ca.crt" in finding.text


def current_user(*, is_admin: bool) -> list[dict[str, Any]]:
    return [{"type": "auth_ok"}, {"success": True, "result": {"is_admin": is_admin}}]


@pytest.mark.parametrize(
    ("responses", "status", "text", "blames_token"),
    [
        (current_user(is_admin=True), "ok", "accepted the token", False),
        (current_user(is_admin=False), "failed", "administrator", True),
        ([{"type": "auth_invalid"}], "failed", "rejected the token", True),
        ([{"hello": "world"}], "failed", "Home Assistant", False),
    ],
)
def test_token_is_only_blamed_if_home_assistant_rejects_it(
    tmp_path: Path, responses: list[Any], status: str, text: str, blames_token: bool
) -> None:
    def handle(connection: Any) -> None:
        connection.send(json.dumps({"type": "auth_required"}))
        for response in responses:
            connection.recv()
            connection.send(json.dumps(response))

    (tmp_path / "token").write_text("secret")
    with serve(handle, "127.0.0.1", 0) as server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        url = f"http://127.0.0.1:{server.socket.getsockname()[1]}"
        mqtt = {
            "broker": f"mqtt://127.0.0.1:{free_port()}",
            "home_assistant": {"url": url, "token_file": "token"},
        }
        (finding,) = diagnose(tmp_path, "home assistant", mqtt=mqtt)
    thread.join()

    assert finding.status == status
    assert text in finding.text
    assert ("token" in finding.fix) == blames_token
