# SPDX-License-Identifier: Apache-2.0
"""The environment and terminal of the command that `collect` runs."""

from __future__ import annotations

import os
import pty
import subprocess
import sys

import pytest

from heliograph.apps.collect import Address
from heliograph.apps.collect._conformance.command import (
    environment,
    suppressing_variables,
)

RECEIVER_ADDRESS = Address("127.0.0.1", 4000)


def test_environment_directs_all_exporters_to_the_receiver() -> None:
    base_env = {
        "PATH": "/bin",
        "OTEL_EXPORTER_OTLP_ENDPOINT": "https://collector.example",
        "OTEL_EXPORTER_OTLP_HEADERS": "authorization=secret",
        "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": "https://collector.example/traces",
        "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL": "grpc",
        "OTEL_METRICS_EXPORTER": "none",
        "OTEL_CONFIG_FILE": "otel.yaml",
        "OTEL_EXPERIMENTAL_CONFIG_FILE": "otel.yaml",
        "HELIOGRAPH_DISK_BUFFER": "/var/lib/shop",
        "no_proxy": "shop.example",
    }

    assert environment(base_env, RECEIVER_ADDRESS, grpc=False) == {
        "PATH": "/bin",
        "OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:4000",
        "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
        "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL": "grpc",
        "OTEL_TRACES_EXPORTER": "otlp",
        "OTEL_METRICS_EXPORTER": "none",
        "OTEL_LOGS_EXPORTER": "otlp",
        "no_proxy": "shop.example,127.0.0.1",
        "NO_PROXY": "shop.example,127.0.0.1",
    }


def test_wildcard_address_is_reached_via_loopback() -> None:
    variables = environment({}, Address("::", 4000), grpc=True)

    assert variables["OTEL_EXPORTER_OTLP_ENDPOINT"] == "http://[::1]:4000"
    assert variables["OTEL_EXPORTER_OTLP_PROTOCOL"] == "grpc"


def test_variables_that_suppress_telemetry_are_detected() -> None:
    suppressing = {
        "OTEL_SDK_DISABLED": "True",
        "OTEL_TRACES_SAMPLER": "parentbased_always_off",
        "OTEL_LOGS_EXPORTER": "none",
    }
    harmless = {
        "OTEL_TRACES_EXPORTER": "console,otlp",
        "OTEL_METRICS_EXPORTER": "otlp",
    }

    assert suppressing_variables({**suppressing, **harmless}) == [
        f"{name}={value}" for name, value in suppressing.items()
    ]
    assert suppressing_variables({"OTEL_SDK_DISABLED": "false"}) == []


FOREGROUND_SCRIPT = """
import fcntl, termios
from heliograph.apps.collect._conformance.command import _in_foreground
before = _in_foreground()
fcntl.ioctl(1, termios.TIOCSCTTY, 0)
print(before, _in_foreground())
"""


@pytest.mark.medium
def test_foreground_is_detected_with_redirected_stdin() -> None:
    controller, terminal = pty.openpty()
    subprocess.run(
        [sys.executable, "-c", FOREGROUND_SCRIPT],
        stdin=subprocess.DEVNULL,
        stdout=terminal,
        start_new_session=True,
        check=True,
    )

    assert os.read(controller, 100).split() == [b"False", b"True"]
    os.close(controller)
    os.close(terminal)


@pytest.mark.parametrize(
    ("hosts", "expected"), [("shop.example", "shop.example,127.0.0.1"), ("*", "*")]
)
def test_proxy_exceptions_are_preserved(hosts, expected):
    variables = environment({"NO_PROXY": hosts}, RECEIVER_ADDRESS, grpc=False)

    assert variables["no_proxy"] == variables["NO_PROXY"] == expected
