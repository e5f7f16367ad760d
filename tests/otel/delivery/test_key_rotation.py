# SPDX-License-Identifier: Apache-2.0
"""Data that an expired key can't deliver is sent with the new key, but not to another tenant."""

from __future__ import annotations

from base64 import b64encode
from functools import partial

import pytest

from heliograph.otel._delivery.key_rotation import is_same_recipient
from heliograph.otel._settings.configuration import Destination
from tests.support.plant import PLANT_YAML, SIGNALS, accepted_numbers, emit_numbered
from tests.support.scripted_collector import Response
from tests.support.timeouts import WAIT_TIMEOUT_S


@pytest.fixture
def start(start_export, receiver):
    return partial(start_export, receiver, PLANT_YAML, delay=3600, metric_interval=3600)


@pytest.mark.medium
@pytest.mark.parametrize("status", [401, 403])
@pytest.mark.parametrize(("tenant", "delivered"), [("a", [1, 2, 3]), ("b", [])])
def test_rejected_queue_is_only_resent_for_the_same_tenant(
    start, receiver, telemetry, status, tenant, delivered
):
    old = start(headers={"api-key": "expired", "x-scope-orgid": "a"})
    receiver.choose_response = lambda *_: Response(status)
    emit_numbered(telemetry, 1, 2, 3)
    new = start(headers={"api-key": "valid", "x-scope-orgid": tenant})
    del receiver.choose_response

    assert new.shutdown(WAIT_TIMEOUT_S)
    for signal in SIGNALS:
        assert sorted(accepted_numbers(receiver, signal)) == delivered
        assert sum(old.health().signals[signal].dropped.values()) == 3 - len(delivered)


@pytest.mark.medium
def test_queue_is_sent_with_the_old_key_while_that_is_valid(start, receiver, telemetry):
    start(headers={"api-key": "old"})
    emit_numbered(telemetry, 1)

    assert start(headers={"api-key": "new"}).shutdown(WAIT_TIMEOUT_S)
    for signal in SIGNALS:
        assert [request.headers["api-key"] for request in receiver.requests(signal)] == ["old"]


def basic(credentials):
    return f"Basic {b64encode(credentials.encode()).decode()}"


@pytest.mark.parametrize(
    ("name", "old", "new", "is_same"),
    [
        ("Authorization", "Bearer a", "Bearer b", True),
        ("X-Api-Key", "a", "b", True),
        ("x-access-token", "a", "b", True),
        ("authorization", basic("north:a"), basic("north:b"), True),
        ("authorization", basic("north:a"), basic("south:a"), False),
        ("authorization", "Basic a", "Basic b", False),
        ("x-project-key", "a", "b", False),
    ],
)
def test_recipient_only_stays_the_same_if_a_secret_changes(name, old, new, is_same):
    destinations = [Destination("localhost:4317", headers={name: value}) for value in (old, new)]

    assert is_same_recipient(*destinations) is is_same


@pytest.mark.parametrize("setting", ["endpoint", "credential_provider", "client_certificate_file"])
def test_other_collector_or_identity_is_another_recipient(setting):
    old = Destination("localhost:4317")

    assert not is_same_recipient(old, old._replace(**{setting: "other"}))
