# SPDX-License-Identifier: Apache-2.0
"""A real MQTT broker, and a client that records every message on it."""

from __future__ import annotations

import json
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, Self

from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion

from tests.support.ports import free_port
from tests.support.waiting import wait_until


class Broker:
    """A Mosquitto process, which starts immediately and can be restarted on the same port.

    Args:
        program: The `mosquitto` executable.
        directory: Where to write `mosquitto.conf`.
        settings: Further lines of that file.
    """

    def __init__(
        self, program: Path, directory: Path, settings: str = "allow_anonymous true"
    ) -> None:
        self.port = free_port()
        self.url = f"mqtt://127.0.0.1:{self.port}"
        self._program = program
        self._config_path = directory / "mosquitto.conf"
        # If started as root, Mosquitto would switch to a user who can't read the test's files.
        self._config_path.write_text(f"user root\nlistener {self.port} 127.0.0.1\n{settings}\n")
        self.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.stop()

    def start(self) -> None:
        """Start the broker, and wait until it accepts connections."""
        command = [self._program, "-c", self._config_path]
        self.process = subprocess.Popen(command, stderr=subprocess.PIPE)
        line = b""
        while b"running" not in line:
            line = self.process.stderr.readline()
            assert line, "the broker exited during startup"
        # Drain the log, because a full pipe would block the broker.
        self._log_reader = threading.Thread(target=self.process.stderr.read)
        self._log_reader.start()

    def stop(self) -> None:
        """Stop the broker, which discards its retained messages."""
        self.process.terminate()
        self.process.wait()
        self._log_reader.join()
        self.process.stderr.close()


class Message(NamedTuple):
    """A received message. Its payload is a dict if it was a JSON object, and otherwise a string."""

    topic: str
    payload: Any
    retained: bool


class Subscriber:
    """A client that subscribes to all topics, and reconnects if the broker restarts.

    Attributes:
        messages: The messages received so far, oldest first.
        client: The Paho client, with which a test can publish.
    """

    def __init__(self, broker: Broker, user: str | None = None, password: str = "") -> None:
        self.messages: list[Message] = []
        self.client = Client(CallbackAPIVersion.VERSION2)
        self.client.reconnect_delay_set(min_delay=1, max_delay=1)
        if user is not None:
            self.client.username_pw_set(user, password)
        subscribed = threading.Event()
        self.client.on_connect = lambda client, *_: client.subscribe("#", qos=1)
        self.client.on_subscribe = lambda *_: subscribed.set()
        self.client.on_message = self._on_message
        self.client.connect("127.0.0.1", broker.port)
        self.client.loop_start()
        wait_until(subscribed.is_set, interval=0.002)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def close(self) -> None:
        """Disconnect from the broker."""
        self.client.disconnect()
        # Paho's thread clears its own attribute on exit, which may happen just before it is joined.
        with suppress(AttributeError):
            self.client.loop_stop()
        # Break the reference cycle, because the client only closes its sockets when it is freed.
        self.client.on_connect = self.client.on_message = None

    def payloads(self, topic: str) -> list[Any]:
        """Return the payloads received on `topic` so far."""
        return [message.payload for message in list(self.messages) if message.topic == topic]

    def wait_for(self, topic: str, predicate: Callable[[Any], object] = bool) -> Any:
        """Block until a payload on `topic` satisfies `predicate`, and return the latest match."""
        matches = wait_until(
            lambda: [payload for payload in self.payloads(topic) if predicate(payload)],
            interval=0.005,
            describe=lambda: self.messages,
        )
        return matches[-1]

    def _on_message(self, _client: Client, _userdata: object, message: MQTTMessage) -> None:
        text = message.payload.decode()
        payload = json.loads(text) if text.startswith("{") else text
        self.messages.append(Message(message.topic, payload, message.retain))
