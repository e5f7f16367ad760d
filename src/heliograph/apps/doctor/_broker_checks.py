# SPDX-License-Identifier: Apache-2.0
"""Checks the login at the MQTT broker, and the access token for Home Assistant.

The `mqtt` extra is optional, so its packages are only imported for a file that needs them.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
import ssl
import time

from heliograph._util.hosts import explain_tls_error
from heliograph.apps.doctor._findings import Finding, format_elapsed, one_line
lazy from heliograph.apps.gateway import GatewayConfig
lazy from heliograph.apps.gateway._config.gateway_config import Mqtt
lazy from heliograph.apps.gateway._mqtt.broker_connection import BrokerConnection
lazy from heliograph.apps.gateway._mqtt.missed_hours import check_token
lazy from heliograph.apps.gateway._mqtt.publisher import rejected_subscriptions_error, topics


async def check_mqtt(config: GatewayConfig, timeout_s: float) -> list[Finding]:
    """Check the broker and Home Assistant, if the file configures them."""
    settings = config.mqtt
    if settings is None:
        return []
    findings = [await _check_broker(config, settings, timeout_s)]
    if settings.url is not None and settings.token is not None:
        findings.append(await _check_home_assistant(settings.url, settings.token, timeout_s))
    return findings


async def _check_broker(config: GatewayConfig, settings: Mqtt, timeout_s: float) -> Finding:
    """Connect as the gateway does, and subscribe to its topics, but publish nothing."""
    subject = f"{settings.host}:{settings.port}"
    # Use a unique client ID, because reusing the gateway's would disconnect it.
    client_id = f"heliograph-doctor-{secrets.token_hex(4)}"
    try:
        connection = BrokerConnection(settings, client_id, None, lambda _: None)
    except (OSError, ValueError) as error:
        files = ", ".join(filter(None, (settings.ca_file, settings.certificate, settings.key)))
        text = f"cannot load the TLS files ({files}): {one_line(error)}"
        fix = "check that they are readable and in PEM format, and that the key fits"
        return Finding("broker", subject, "failed", text, fix)

    started_at = time.monotonic()
    try:
        async with asyncio.timeout(timeout_s):
            await connection.open(topics(config, settings))
            still_connected = await connection.subscribed()
    except (OSError, ValueError) as error:
        return Finding("broker", subject, "failed", *_diagnose_broker(error, started_at))
    finally:
        await connection.close()
    if connection.refused:
        text, _, fix = str(rejected_subscriptions_error(connection)).partition("; ")
        return Finding("broker", subject, "failed", text, fix)
    if not still_connected:
        text = "accepted the connection, but closed it before confirming the subscriptions"
        return Finding("broker", subject, "failed", text, "check the broker's log and its ACL")
    text = f"accepted the connection in {format_elapsed(started_at)}; publishing is not tested"
    return Finding("broker", subject, "ok", text)


def _diagnose_broker(error: Exception, started_at: float) -> tuple[str, str]:
    """Return the text and the fix for a connection to the broker that failed."""
    if isinstance(error, TimeoutError):
        text = f"no response within {time.monotonic() - started_at:.1f} s"
        return text, "check mqtt.broker, the broker and any firewall in between"
    if isinstance(error, ssl.SSLCertVerificationError):
        return explain_tls_error(error), "check the broker's certificate, and mqtt.ca_file"
    text = one_line(error)
    if isinstance(error, ConnectionRefusedError):
        return text, "start the broker, or correct mqtt.broker"
    if isinstance(error, socket.gaierror):
        return text, "check the host name in mqtt.broker"
    # These are paho's names for the two CONNACK codes that concern the login.
    if "Not authorized" in text or "Bad user name or password" in text:
        return text, "check mqtt.user, the password in its file, and the broker's access rules"
    return text, "check the broker's log, and the port and scheme (mqtt or mqtts) in mqtt.broker"


async def _check_home_assistant(url: str, token: str, timeout_s: float) -> Finding:
    """Verify the access token, which the gateway itself only uses after the next full hour."""
    from websockets.exceptions import WebSocketException  # noqa: PLC0415 - an optional package

    fix = "check mqtt.home_assistant.url, and that Home Assistant is running"
    try:
        async with asyncio.timeout(timeout_s):
            await check_token(url, token)
    except TimeoutError:
        text = f"no response within {timeout_s:g} s"
    except (OSError, ValueError, WebSocketException) as error:
        text = one_line(error)
        # With an errno, the error comes from the operating system, not from Home Assistant.
        if isinstance(error, PermissionError) and error.errno is None:
            text = text.partition("; ")[0]
            fix = "create a token in an administrator's Home Assistant profile"
    except KeyError, TypeError, AttributeError:
        text = "the response is not that of Home Assistant"
    else:
        return Finding("home assistant", url, "ok", "accepted the token")
    return Finding("home assistant", url, "failed", text, fix)
