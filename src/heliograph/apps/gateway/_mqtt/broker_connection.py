# SPDX-License-Identifier: Apache-2.0
"""One connection to an MQTT broker, using paho's protocol implementation on the event loop.

paho's network thread isn't used. It can't be stopped while messages are unacknowledged, and it
calls `select`, which fails once the process has more than 1,024 open files.
"""

from __future__ import annotations

import asyncio
import ssl
import threading
import time
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple  # noqa: TID251 - see below

from paho.mqtt.client import MQTT_ERR_SUCCESS, Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.reasoncodes import ReasonCode

lazy from heliograph.apps.gateway._config.gateway_config import Mqtt
lazy from heliograph.apps.gateway._mqtt.offline_buffer import Reading

if TYPE_CHECKING:
    from paho.mqtt.client import SocketLike  # paho only defines it for type checkers


_KEEPALIVE_S: Final = 15
"""The MQTT keepalive interval. The broker publishes the gateway's last will after 1.5 times this
long without traffic."""
_CONNECT_TIMEOUT_S: Final = 10.0
_CLOSE_TIMEOUT_S: Final = 1.0
"""How long `close` waits for the broker to acknowledge the gateway's `offline` status."""
_CHECK_INTERVAL_S: Final = 1.0
"""How often the keepalive and the acknowledgments are checked."""
_ACK_TIMEOUT_S: Final = 30.0
"""How long one message may remain the oldest unacknowledged one. The time that it spent behind
earlier messages doesn't count, so that a slow link isn't mistaken for a broken one."""
_MAX_UNACKNOWLEDGED: Final = 5000
_BURST_TIMEOUT_S: Final = 5.0
"""How old the oldest message may be while more than `_MAX_UNACKNOWLEDGED` are unacknowledged. A
gateway with thousands of devices briefly exceeds that number whenever it connects."""
_LOGIN_REJECTIONS: Final = frozenset({"Bad user name or password", "Not authorized"})


class Message(NamedTuple):
    """A message received from the broker."""

    topic: str
    payload: bytes
    retained: bool


class _SentMessage(NamedTuple):
    """An unacknowledged message. `sent_at` is in seconds on the monotonic clock."""

    sent_at: float
    reading: Reading | None


class BrokerConnection:
    """A single connection that never reconnects, and leaves unacknowledged messages to its caller.

    On a reconnect, paho would resend them to topics that must only carry current values.

    Args:
        settings: The `mqtt` section of the gateway file.
        client_id: The MQTT client ID.
        status_topic: The gateway's availability topic, or None to only test the connection.
        on_message: Called with each incoming message.
    """

    def __init__(
        self,
        settings: Mqtt,
        client_id: str,
        status_topic: str | None,
        on_message: Callable[[Message], None],
    ) -> None:
        self.refused: list[str] = []
        """The topics for which the broker rejected the subscription."""
        self._settings = settings
        self._status_topic = status_topic
        self._deliver = on_message
        self._loop = asyncio.get_running_loop()
        self._socket: SocketLike | None = None
        """The socket, while the event loop is watching it."""
        self._is_accepted = False
        self._error: OSError | None = None
        """The reason why the connection has closed."""
        self._changed = asyncio.Event()
        """Set when the broker acknowledges something, or the connection closes."""
        self._closed = asyncio.Event()
        self._unacknowledged: dict[int, _SentMessage] = {}
        """By message ID, oldest first."""
        self._subscribed: set[str] = set()
        self._subscribing: dict[int, str] = {}
        """The topic of each unacknowledged subscription, by message ID."""
        self._monitor: asyncio.Task[None] | None = None
        self._client = Client(
            CallbackAPIVersion.VERSION2, client_id, clean_session=True, reconnect_on_failure=False
        )
        self._client.connect_timeout = _CONNECT_TIMEOUT_S
        # With the default limit of 20 in-flight messages, a high-latency broker would fall behind.
        self._client.max_inflight_messages_set(0)
        if status_topic is not None:
            self._client.will_set(status_topic, "offline", qos=1, retain=True)
        if settings.user is not None:
            self._client.username_pw_set(settings.user, settings.password)
        if settings.encrypted:
            self._client.tls_set(settings.ca_file, settings.certificate, settings.key)

    async def open(self, topics: Iterable[str]) -> None:
        """Connect and subscribe.

        Raises:
            PermissionError: The broker rejected the login.
            OSError: The broker is unreachable, or didn't accept the connection for another reason.
        """
        await _connect_in_thread(self._client, self._settings.host, self._settings.port)
        self._attach()
        async with asyncio.timeout(_CONNECT_TIMEOUT_S):
            await self._wait_until(lambda: self._is_accepted)
        if self._error is not None:
            raise self._error
        self._monitor = asyncio.create_task(self._monitor_broker())
        if self._status_topic is not None:
            self.publish(self._status_topic, "online", retain=True)
        self.subscribe(topics)

    def subscribe(self, topics: Iterable[str]) -> None:
        """Subscribe to any of these topics that are new."""
        for topic in topics:
            if topic not in self._subscribed:
                self._subscribed.add(topic)
                _, message_id = self._client.subscribe(topic, qos=1)
                if message_id is not None:
                    self._subscribing[message_id] = topic

    async def subscribed(self) -> bool:
        """Wait until all subscriptions are acknowledged. Return False on disconnect."""
        return await self._wait_until(lambda: not self._subscribing)

    async def ended(self) -> str:
        """Wait until the connection closes, and return the reason."""
        await self._closed.wait()
        return str(self._error)

    def publish(
        self, topic: str, payload: str, reading: Reading | None = None, *, retain: bool = False
    ) -> int:
        """Publish a message and return its ID. `reading` is for `unacknowledged_readings`."""
        info = self._client.publish(topic, payload, qos=1, retain=retain)
        self._unacknowledged[info.mid] = _SentMessage(time.monotonic(), reading)
        if info.rc != MQTT_ERR_SUCCESS:
            self._abort(ConnectionError("the connection was lost"))
        return info.mid

    def is_acknowledged(self, message_id: int) -> bool:
        """Return whether the broker has acknowledged a published message."""
        return message_id not in self._unacknowledged

    def unacknowledged_readings(self) -> list[Reading]:
        """Return the readings that the broker has not acknowledged, oldest first."""
        return [sent.reading for sent in self._unacknowledged.values() if sent.reading is not None]

    async def wait_for_acks(self, message_ids: Collection[int], max_pending: int = 0) -> bool:
        """Wait until at most `max_pending` are unacknowledged. Return False on disconnect."""
        return await self._wait_until(
            lambda: len(self._unacknowledged.keys() & message_ids) <= max_pending
        )

    async def close(self) -> None:
        """Publish `offline` and disconnect, within a second even if the broker hangs."""
        try:
            if self._is_accepted and self._error is None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                        await self._disconnect_cleanly()
        finally:
            self._abort(ConnectionError("the connection was closed"))

    async def _disconnect_cleanly(self) -> None:
        """Send DISCONNECT, after which the broker discards the last will."""
        if self._status_topic is not None:
            await self.wait_for_acks([self.publish(self._status_topic, "offline", retain=True)])
        if self._error is None:
            self._client.disconnect()
            await self._closed.wait()

    async def _wait_until(self, condition: Callable[[], bool]) -> bool:
        """Wait for a condition that depends on acknowledgments. Return False on disconnect."""
        while self._error is None:
            if condition():
                return True
            self._changed.clear()
            await self._changed.wait()
        return False

    async def _monitor_broker(self) -> None:
        """Send keepalives, and abort the connection if the broker stops acknowledging messages."""
        previous_oldest: _SentMessage | None = None
        stuck_s = 0.0
        while self._error is None:
            await asyncio.sleep(_CHECK_INTERVAL_S)
            self._call_paho(self._client.loop_misc)
            oldest = next(iter(self._unacknowledged.values()), None)
            stuck_s = stuck_s + _CHECK_INTERVAL_S if oldest is previous_oldest else 0.0
            previous_oldest = oldest
            if oldest is None:
                continue
            count = len(self._unacknowledged)
            age_s = time.monotonic() - oldest.sent_at
            is_overloaded = count > _MAX_UNACKNOWLEDGED and age_s > _BURST_TIMEOUT_S
            if is_overloaded or stuck_s >= _ACK_TIMEOUT_S:
                text = f"the broker has not acknowledged a message for {age_s:.0f} s"
                self._abort(ConnectionError(f"{text} ({count} pending)"))

    # -- The socket -------------------------------------------------------------------------------

    def _attach(self) -> None:
        """Let the event loop drive the client, which has just connected."""
        client = self._client
        self._socket = client.socket()
        if self._socket is None:
            self._abort(self._disconnect_error("closed by the broker"))
            return
        client.on_connect = self._on_connect
        client.on_disconnect = self._on_disconnect
        client.on_message = self._on_message
        client.on_publish = self._on_publish
        client.on_subscribe = self._on_subscribe
        client.on_socket_register_write = lambda *_: self._start_writing()
        client.on_socket_close = lambda *_: self._stop_watching()
        self._loop.add_reader(self._socket.fileno(), self._read)
        self._start_writing()

    def _read(self) -> None:
        self._call_paho(self._client.loop_read)
        # Data that TLS has already decrypted doesn't make the socket readable again.
        if isinstance(self._socket, ssl.SSLSocket) and self._socket.pending():
            self._loop.call_soon(self._read)

    def _start_writing(self) -> None:
        if self._socket is not None:
            self._loop.add_writer(self._socket.fileno(), self._write)

    def _write(self) -> None:
        self._call_paho(self._client.loop_write)
        if self._socket is not None and not self._client.want_write():
            self._loop.remove_writer(self._socket.fileno())

    def _call_paho(self, step: Callable[[], object]) -> None:
        if self._error is not None:
            return
        try:
            step()
        except Exception as error:  # noqa: BLE001 - paho raises various errors for invalid packets
            self._abort(self._disconnect_error(f"invalid data from the broker: {error!r}"))

    def _stop_watching(self) -> None:
        if self._socket is not None:
            self._loop.remove_reader(self._socket.fileno())
            self._loop.remove_writer(self._socket.fileno())
            self._socket = None

    def _abort(self, error: OSError) -> None:
        """Close the socket immediately. Unless it got DISCONNECT, the broker publishes the will."""
        if self._error is not None:
            return
        self._error = error
        self._changed.set()
        self._closed.set()
        if self._monitor is not None:
            self._monitor.cancel()
        if (socket := self._socket) is not None:
            self._stop_watching()
            socket.close()

    def _disconnect_error(self, cause: str) -> ConnectionError:
        if self._is_accepted:
            return ConnectionError(f"the connection was lost: {cause}")
        if self._settings.encrypted:
            fix = "check the port, and whether the broker requires a client certificate"
        else:
            fix = "check the port, and whether it requires mqtts://"
        return ConnectionError(f"the server closed the connection without an MQTT response; {fix}")

    # -- paho's callbacks -------------------------------------------------------------------------

    def _on_connect(self, _c: Any, _u: Any, _f: Any, reason: ReasonCode, _p: Any) -> None:
        if reason.is_failure:
            error_type = PermissionError if str(reason) in _LOGIN_REJECTIONS else ConnectionError
            self._abort(error_type(f"the broker rejected the connection: {reason}"))
        else:
            self._is_accepted = True
            self._changed.set()

    def _on_disconnect(self, _c: Any, _u: Any, _f: Any, reason: ReasonCode, _p: Any) -> None:
        # In MQTT 3.1.1, a broker that closes the connection sends no reason code.
        cause = "closed by the broker" if str(reason) == "Unspecified error" else str(reason)
        self._abort(self._disconnect_error(cause))

    def _on_message(self, _c: Any, _u: Any, message: MQTTMessage) -> None:
        self._deliver(Message(message.topic, bytes(message.payload), message.retain))

    def _on_publish(self, _c: Any, _u: Any, message_id: int, _r: Any, _p: Any) -> None:
        self._unacknowledged.pop(message_id, None)
        self._changed.set()

    def _on_subscribe(
        self, _c: Any, _u: Any, message_id: int, reasons: list[ReasonCode], _p: Any
    ) -> None:
        topic = self._subscribing.pop(message_id, "")
        if any(reason.is_failure for reason in reasons):
            self.refused.append(topic)
        self._changed.set()


async def _connect_in_thread(client: Client, host: str, port: int) -> None:
    """Call paho's blocking `connect`.

    This uses a daemon thread, because the process would wait at exit for one of `to_thread`.
    """
    result = Future[None]()
    result.set_running_or_notify_cancel()

    def connect() -> None:
        try:
            client.connect(host, port, _KEEPALIVE_S)
        except Exception as error:  # noqa: BLE001 - the caller raises it
            result.set_exception(error)
        else:
            result.set_result(None)

    threading.Thread(target=connect, name="heliograph-mqtt-connect", daemon=True).start()
    await asyncio.wrap_future(result)
