# SPDX-License-Identifier: Apache-2.0
"""Listeners are closed to other machines by default, and `make test` runs the security tests."""

import inspect
import json
import re

import pytest

from heliograph._cli.cluster.node import node
from heliograph._cli.collect import _addresses
from heliograph._cli.modbus.serving import serve
from heliograph._util.hosts import is_loopback
from heliograph.apps import _beam as beam
from heliograph.apps import gateway
from heliograph.catalog import ConfigError
from heliograph.modboss.virtual import VirtualServer
from heliograph.partisan import Node
from tests.support.processes import REPOSITORY

pytestmark = pytest.mark.security


def load_gateway(directory, **options):
    boiler = {"address": "tcp://127.0.0.1", "schema": "heliograph.modboss.sample:Boiler", **options}
    path = directory / "gateway.yaml"
    path.write_text(json.dumps({"devices": {"boiler": boiler}}), "utf-8")
    return gateway.load(path)


def test_gateway_has_no_listener_by_default(tmp_path):
    config = load_gateway(tmp_path)

    assert (config.page, config.health, config.cluster) == (None, None, None)
    assert not config.devices["boiler"].serve


def test_modbus_server_beyond_loopback_requires_an_allowlist(tmp_path):
    with pytest.raises(ConfigError, match="`allow`"):
        load_gateway(tmp_path, serve=[{"listen": "0.0.0.0:5020"}])


def test_beam_exporter_has_no_listener_by_default(tmp_path):
    path = tmp_path / "beam.yaml"
    path.write_text(json.dumps({"nodes": {"shop@127.0.0.1": {}}}), "utf-8")

    assert beam.load(path).health is None


@pytest.mark.parametrize("listener", [Node, VirtualServer])
def test_class_defaults_to_loopback(listener):
    parameters = inspect.signature(listener).parameters
    address = parameters.get("listen") or parameters["host"]

    assert is_loopback(address.default.partition(":")[0])


def test_commands_default_to_loopback():
    [host] = [option.default for option in serve.params if "--host" in option.opts]
    [listen] = [option.default for option in node.params if "--listen" in option.opts]

    assert (host, listen) == ("127.0.0.1", ("127.0.0.1:0",))


@pytest.mark.parametrize("free", [False, True])
def test_otlp_receiver_defaults_to_loopback(free):
    http, grpc = _addresses(None, None, None, free=free)

    assert http.loopback
    assert grpc is None or grpc.loopback


@pytest.mark.parametrize("duration", ["medium", "thorough", "slow"])
def test_make_test_selects_a_security_test_of_any_duration(pytester, duration):
    makefile = (REPOSITORY / "Makefile").read_text("utf-8")
    [expression] = re.findall(r'^QUICK +:= -m "(.+)"', makefile, re.MULTILINE)
    pytester.makeini(f"[pytest]\nmarkers =\n security\n {duration}")
    pytester.makepyfile(f"""
        import pytest

        pytestmark = pytest.mark.{duration}

        @pytest.mark.security
        def test_promise(): ...

        def test_other(): ...
    """)

    result = pytester.runpytest_inprocess("--disable-plugin-autoload", "-m", expression)

    result.assert_outcomes(passed=1, deselected=1)
