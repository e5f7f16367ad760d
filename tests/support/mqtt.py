# SPDX-License-Identifier: Apache-2.0
"""A real MQTT broker, and a program that listens to it."""

from __future__ import annotations

import json
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion

from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S


class Broker:
    """A broker that can be stopped and started again at the same address."""

    def __init__(self, program: Path, folder: Path, settings: str = "allow_anonymous true") -> None:
        self.port = free_port()
        self.url = f"mqtt://127.0.0.1:{self.port}"
        self._program = program
        self._file = folder / "mosquitto.conf"
        # As root it would become another user, who may not read the test's files.
        self._file.write_text(f"user root\nlistener {self.port} 127.0.0.1\n{settings}\n")
        self._process: subprocess.Popen[bytes] | None = None
        self.start()

    def start(self) -> None:
        self._process = subprocess.Popen([self._program, "-c", self._file], stderr=subprocess.PIPE)
        line = b""
        while b"running" not in line:
            line = self._process.stderr.readline()
            assert line, "the broker has ended"
        self._reader = threading.Thread(target=self._process.stderr.read)
        self._reader.start()

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait()
        self._reader.join()
        self._process.stderr.close()


class Subscriber:
    """A program that hears all messages, and may publish some."""

    def __init__(self, broker: Broker, user: str | None = None, password: str = "") -> None:
        self.heard: list[tuple[str, Any, bool]] = []
        self._news = threading.Condition()
        self.client = Client(CallbackAPIVersion.VERSION2)
        self.client.reconnect_delay_set(min_delay=1, max_delay=1)
        if user is not None:
            self.client.username_pw_set(user, password)
        self.client.on_connect = lambda client, *_: client.subscribe("#", qos=1)
        self.client.on_message = self._hear
        self.client.connect("127.0.0.1", broker.port)
        self.client.loop_start()

    def close(self) -> None:
        self.client.disconnect()
        self.client.loop_stop()
        self.client.on_connect = self.client.on_message = None  # else its sockets stay open

    def _hear(self, _client: Any, _data: Any, message: Any) -> None:
        text = message.payload.decode()
        with self._news:
            known = json.loads(text) if text.startswith("{") else text
            self.heard.append((message.topic, known, message.retain))
            self._news.notify_all()

    def on(self, topic: str) -> list[Any]:
        """What was heard at a topic so far."""
        return [payload for place, payload, _ in [*self.heard] if place == topic]

    def until(self, topic: str, wanted: Callable[[Any], bool] = bool) -> Any:
        """Wait for a message at a topic, and return it."""
        return self.wait(lambda: [each for each in self.on(topic) if wanted(each)])[-1]

    def wait(self, wanted: Callable[[], Any]) -> Any:
        """Look with each message whether what was heard is as wanted, and return what was found."""
        end = time.monotonic() + WAIT_TIMEOUT_S
        with self._news:
            while not (found := wanted()):
                assert self._news.wait(end - time.monotonic()), self.heard
        return found
