# SPDX-License-Identifier: Apache-2.0
"""An asyncio wrapper around one paho connection to an MQTT broker."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from paho.mqtt.client import MQTT_ERR_SUCCESS, Client
from paho.mqtt.enums import CallbackAPIVersion

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from paho.mqtt.client import MQTTMessage
    from paho.mqtt.reasoncodes import ReasonCode

    from heliograph.apps.gateway.config.gateway_config import Mqtt

_KEEPALIVE_S: Final = 15
"""The MQTT keepalive interval. The broker publishes the gateway's last will after 1.5 times this
long without traffic."""
_CONNECT_TIMEOUT_S: Final = 10.0
_MAX_UNACKNOWLEDGED: Final = 5000
"""The maximum number of unacknowledged messages before the connection is considered broken."""


class Message(NamedTuple):
    """A message received from the broker."""

    topic: str
    payload: bytes
    retained: bool


class BrokerConnection:
    """A single connection that never reconnects, and leaves unacknowledged messages to its caller.

    On a reconnect, paho would resend them to topics that must only carry current values.

    Args:
        settings: The `mqtt` section of the gateway file.
        name: The MQTT client ID.
        status: The gateway's availability topic, or None to only test the connection.
        received: Called on the event loop with each incoming message.
    """

    def __init__(
        self, settings: Mqtt, name: str, status: str | None, received: Callable[[Message], None]
    ) -> None:
        self.unconfirmed: dict[int, Any] = {}
        """The `about` argument of each unacknowledged message, by message ID."""
        self.refused: list[str] = []
        """The topics for which the broker rejected the subscription."""
        self._settings = settings
        self._status = status
        self._received = received
        self._loop = asyncio.get_running_loop()
        self._ended: asyncio.Future[str] = self._loop.create_future()
        self._accepted: asyncio.Future[None] = self._loop.create_future()
        self._ack_received = asyncio.Event()
        self._subscribed: set[str] = set()
        self._subscribing: dict[int, str] = {}
        """The topic of each unacknowledged subscription, by message ID."""
        client = self._client = Client(
            CallbackAPIVersion.VERSION2, name, clean_session=True, reconnect_on_failure=False
        )
        client.connect_timeout = _CONNECT_TIMEOUT_S
        # With the default limit of 20 in-flight messages, a high-latency broker would fall behind.
        client.max_inflight_messages_set(0)
        if status is not None:
            client.will_set(status, "offline", qos=1, retain=True)
        if settings.user is not None:
            client.username_pw_set(settings.user, settings.password)
        if settings.encrypted:
            client.tls_set(settings.ca_file, settings.certificate, settings.key)
        client.on_connect = self._on_connect
        client.on_disconnect = self._on_disconnect
        client.on_message = self._on_message
        client.on_publish = self._on_publish
        client.on_subscribe = self._on_subscribe

    async def open(self, topics: Iterable[str]) -> None:
        """Connect and subscribe.

        Raises:
            PermissionError: The broker rejected the connection.
            OSError: The broker is unreachable.
        """
        await asyncio.to_thread(
            self._client.connect, self._settings.host, self._settings.port, _KEEPALIVE_S
        )
        self._client.loop_start()
        async with asyncio.timeout(_CONNECT_TIMEOUT_S):
            await self._wait_or_disconnect(self._accepted)
        if self._ended.done():
            raise PermissionError(self._ended.result())
        if self._status is not None:
            self.publish(self._status, "online", retain=True)
        self.subscribe(topics)

    def subscribe(self, topics: Iterable[str]) -> None:
        """Subscribe to any of these topics that are new."""
        for topic in topics:
            if topic not in self._subscribed:
                self._subscribed.add(topic)
                _, message_id = self._client.subscribe(topic, qos=1)
                if message_id is not None:
                    self._subscribing[message_id] = topic

    async def subscribed(self) -> None:
        """Wait until the broker has acknowledged all subscriptions, or the connection closes."""
        await self._wait_until(lambda: not self._subscribing)

    async def ended(self) -> str:
        """Wait until the connection closes, and return the reason."""
        return await asyncio.shield(self._ended)

    def publish(self, topic: str, payload: str, about: Any = None, *, retain: bool = False) -> int:
        """Publish a message and return its ID. `about` stays in `unconfirmed` until the ack."""
        info = self._client.publish(topic, payload, qos=1, retain=retain)
        self.unconfirmed[info.mid] = about
        if info.rc != MQTT_ERR_SUCCESS:
            self._end("the connection was lost")
        elif len(self.unconfirmed) > _MAX_UNACKNOWLEDGED:
            self._end(f"the broker has not acknowledged {_MAX_UNACKNOWLEDGED} messages")
        return info.mid

    async def confirmed(self, message_ids: Iterable[int], max_unconfirmed: int = 0) -> bool:
        """Wait until at most `max_unconfirmed` are unacknowledged. Return False on disconnect."""
        return await self._wait_until(
            lambda: sum(each in self.unconfirmed for each in message_ids) <= max_unconfirmed
        )

    async def _wait_until(self, condition: Callable[[], bool]) -> bool:
        """Wait for a condition that depends on acknowledgments. Return False on disconnect."""
        while not self._ended.done():
            if condition():
                return True
            self._ack_received.clear()
            waiting = asyncio.ensure_future(self._ack_received.wait())
            try:
                await self._wait_or_disconnect(waiting)
            finally:
                waiting.cancel()
        return False

    async def _wait_or_disconnect(self, other: asyncio.Future[Any]) -> None:
        """Wait until a future completes or the connection closes."""
        futures: set[asyncio.Future[Any]] = {other, self._ended}
        await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)

    async def close(self) -> None:
        """Publish `offline` and disconnect cleanly, so that the broker discards the last will."""
        if not self._ended.done():
            if self._status is not None:
                last = self.publish(self._status, "offline", retain=True)
                with suppress(TimeoutError):
                    async with asyncio.timeout(1):
                        await self.confirmed({last})
            self._client.disconnect()
        await asyncio.to_thread(self._client.loop_stop)
        # Break the reference cycle between the client's callbacks and this object, which would
        # keep the client's sockets open.
        for each in ("connect", "disconnect", "message", "publish", "subscribe"):
            setattr(self._client, f"on_{each}", None)

    # -- Callbacks on paho's thread ---------------------------------------------------------------

    def _on_connect(self, _c: Any, _u: Any, _f: Any, reason: ReasonCode, _p: Any) -> None:
        if reason.is_failure:
            self._call(self._end, f"the broker rejected the connection: {reason}")
        else:
            self._call(self._accept)

    def _on_disconnect(self, _c: Any, _u: Any, _f: Any, reason: ReasonCode, _p: Any) -> None:
        # In MQTT 3.1.1, a broker that closes the connection sends no reason code.
        cause = "closed by the broker" if str(reason) == "Unspecified error" else reason
        self._call(self._end, f"the connection was lost: {cause}")

    def _on_message(self, _c: Any, _u: Any, message: MQTTMessage) -> None:
        self._call(self._received, Message(message.topic, bytes(message.payload), message.retain))

    def _on_publish(self, _c: Any, _u: Any, message_id: int, _r: Any, _p: Any) -> None:
        self._call(self._confirm, message_id)

    def _on_subscribe(
        self, _c: Any, _u: Any, message_id: int, reasons: list[ReasonCode], _p: Any
    ) -> None:
        self._call(self._on_suback, message_id, any(each.is_failure for each in reasons))

    def _call(self, function: Callable[..., None], *arguments: Any) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(function, *arguments)

    # -- Callbacks on the event loop --------------------------------------------------------------

    def _accept(self) -> None:
        if not self._accepted.done():
            self._accepted.set_result(None)

    def _end(self, reason: str) -> None:
        if not self._ended.done():
            self._ended.set_result(reason)

    def _on_suback(self, message_id: int, refused: bool) -> None:
        topic = self._subscribing.pop(message_id, "")
        if refused:
            self.refused.append(topic)
        self._ack_received.set()

    def _confirm(self, message_id: int) -> None:
        self.unconfirmed.pop(message_id, None)
        self._ack_received.set()
