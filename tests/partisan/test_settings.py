# SPDX-License-Identifier: Apache-2.0
"""Validation of channels, managers and limits, and the error for mismatched settings."""

from __future__ import annotations

import pickle
from math import inf, nan

import pytest

from heliograph.partisan import Channel, ClientServer, Limits, MismatchError, Static
from tests.support.cluster import cluster
from tests.support.virtual_time import virtual_time


@virtual_time
async def test_nodes_connect_with_channel_options_of_other_numeric_types():
    channels = [Channel("data", parallelism=2.0, monotonic=1, compression=3.0)]
    async with cluster("a", "b", channels=channels) as (a, b):
        inbox = b.register("sink")
        await a.send(b.name, "sink", "hello", channel="data")
        assert await inbox.receive() == "hello"


@pytest.mark.parametrize(
    ("options", "match"),
    [
        ({"name": "true"}, "boolean"),
        ({"name": "data", "parallelism": "4"}, "parallelism is '4'"),
        ({"name": "data", "parallelism": 1.5}, "parallelism is 1.5"),
        ({"name": "data", "compression": "yes"}, "compression is 'yes'"),
    ],
)
def test_channel_that_peers_could_not_parse_is_rejected(options, match):
    with pytest.raises(ValueError, match=match):
        Channel(**options)


@pytest.mark.parametrize("interval", [inf, nan])
def test_reconnect_interval_must_be_finite(interval):
    with pytest.raises(ValueError, match="interval"):
        ClientServer("client", interval=interval)
    with pytest.raises(ValueError, match="interval"):
        Static([], interval=interval)


@pytest.mark.parametrize("name", ["handshake", "shutdown_timeout"])
def test_connection_timeout_must_be_finite(name):
    with pytest.raises(ValueError, match=f"{name} is inf"):
        Limits(**{name: inf})


def test_mismatch_error_can_be_pickled():
    error = pickle.loads(pickle.dumps(MismatchError("manager", "hyparview", "full_v1")))

    assert (error.setting, error.own, error.theirs) == ("manager", "hyparview", "full_v1")
