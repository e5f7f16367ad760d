# SPDX-License-Identifier: Apache-2.0
"""Starts Home Assistant in another process, and controls it through its WebSocket API."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.support.ports import free_port, is_listening
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from websockets.sync.client import ClientConnection

    from tests.support.mqtt import Broker

HOME_ASSISTANT_PYTHON = os.environ.get("HELIOGRAPH_HOME_ASSISTANT")
"""The interpreter of Home Assistant's separate environment, which its pinned packages require."""

_DEFAULT_PORT = 8123


class HomeAssistant:
    """An authenticated connection to a running Home Assistant.

    Attributes:
        token: An administrator's access token.
        url: The base URL of its HTTP API.
    """

    def __init__(
        self, process: subprocess.Popen[str], connection: ClientConnection, token: str, url: str
    ) -> None:
        self.token = token
        self.url = url
        self._process = process
        self._connection = connection
        self._message_ids = count(1)
        connection.recv()
        connection.send(json.dumps({"type": "auth", "access_token": token}))
        assert json.loads(connection.recv())["type"] == "auth_ok"

    def call(self, command: str, **arguments: Any) -> Any:
        """Send a command, assert that it succeeds, and return its result."""
        message = {"id": next(self._message_ids), "type": command, **arguments}
        self._connection.send(json.dumps(message))
        response = json.loads(self._connection.recv(WAIT_TIMEOUT_S))
        assert response["success"], response
        return response["result"]

    def wait_for_states(self, condition: Callable[[dict[str, Any]], Any]) -> Any:
        """Call `condition` with the states by entity ID until its result is true, and return it."""

        def check() -> Any:
            states = self._get_states()
            try:
                return condition(states)
            except KeyError, ValueError:  # an entity doesn't exist yet, or has no number yet
                return None

        def describe() -> dict[str, str]:
            return {entity: state["state"] for entity, state in self._get_states().items()}

        return wait_until(check, interval=0.2, describe=describe)

    def simulate_hour(self, entity: str, start: int, first: float, last: float) -> None:
        """Record a past hour's statistics, as if Home Assistant had been running.

        Args:
            entity: The ID of a counter's entity.
            start: The start of the hour, in seconds since the epoch.
            first: The counter's value at the start of the hour.
            last: Its value at the end.
        """
        self._process.stdin.write(f"{entity} {start} {first} {last}\n")
        self._process.stdin.flush()
        assert self._process.stdout.readline() == "recorded\n"

    def _get_states(self) -> dict[str, Any]:
        return {state["entity_id"]: state for state in self.call("get_states")}


@contextmanager
def run_home_assistant(directory: Path, broker: Broker) -> Iterator[HomeAssistant]:
    """Run a new Home Assistant that uses `broker`, with its files in a subdirectory."""
    from websockets.sync.client import connect

    config_directory = Path(tempfile.mkdtemp(prefix="home-", dir=directory))
    token_path = config_directory / "token"
    port = free_port()
    server = Path(__file__).with_name("server.py")
    command = [HOME_ASSISTANT_PYTHON, server, config_directory, str(port), str(broker.port)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        wait_until(token_path.exists, process=process)
        # If its port is in use, Home Assistant falls back to the default one on all interfaces.
        assert not is_listening(_DEFAULT_PORT)
        with connect(f"ws://127.0.0.1:{port}/api/websocket") as connection:
            url = f"http://127.0.0.1:{port}"
            home = HomeAssistant(process, connection, token_path.read_text(), url)
            if home.call("get_config")["version"] > "2026":
                # Otherwise it returns to the default port, on all interfaces, after five minutes.
                home.call("http/config/promote")
            yield home
        process.stdin.close()
