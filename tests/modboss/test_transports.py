# SPDX-License-Identifier: Apache-2.0
"""Transport validation and URL parsing."""

from __future__ import annotations

import ssl
from dataclasses import replace
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import (
    Link,
    RtuOverTcp,
    Serial,
    Tcp,
    Tls,
    Transport,
    Udp,
    transport_from_url,
)
from heliograph.modboss._transports import full_url
from tests.support.modbus import certificate_files


@pytest.mark.parametrize(
    ("url", "transport"),
    [
        ("tcp://10.0.0.7", Tcp("10.0.0.7")),
        ("tcp://10.0.0.7:5020", Tcp("10.0.0.7", 5020)),
        ("10.0.0.7:5020", Tcp("10.0.0.7", 5020)),
        ("plc.example", Tcp("plc.example")),
        ("tcp://[::1]:502", Tcp("::1")),
        ("tcp://10.0.0.7?timeout=0.5", Tcp("10.0.0.7", timeout=0.5)),
        ("tls://plc.example", Tls("plc.example")),
        (
            "tls://plc:802?ca=ca.pem&certificate=us.pem&key=us.key&server_hostname=plc.example",
            Tls(
                "plc",
                ca="ca.pem",
                certificate="us.pem",
                key="us.key",
                server_hostname="plc.example",
            ),
        ),
        ("udp://10.0.0.7:1502", Udp("10.0.0.7", 1502)),
        ("udp://10.0.0.7?framing=rtu", Udp("10.0.0.7", framing="rtu")),
        ("rtu+tcp://10.0.0.7:4001", RtuOverTcp("10.0.0.7", 4001)),
        ("ascii+tcp://10.0.0.7", RtuOverTcp("10.0.0.7", framing="ascii")),
        ("/dev/ttyUSB0", Serial("/dev/ttyUSB0")),
        ("rtu:///dev/ttyUSB0", Serial("/dev/ttyUSB0")),
        (
            "rtu:///dev/ttyUSB0?baudrate=9600&parity=E&stopbits=2&local_echo=true",
            Serial("/dev/ttyUSB0", baudrate=9600, parity="E", stopbits=2, local_echo=True),
        ),
        ("ascii:///dev/ttyS1?bytesize=7", Serial("/dev/ttyS1", framing="ascii", bytesize=7)),
        ("rtu://COM3", Serial("COM3")),
        ("RTU:///dev/ttyUSB0?parity=even", Serial("/dev/ttyUSB0", parity="E")),
        ("com3.plant.example", Tcp("com3.plant.example")),
    ],
)
def test_url_is_parsed(url: str, transport: Transport) -> None:
    assert transport_from_url(url) == transport
    assert transport_from_url(full_url(transport)) == replace(transport, timeout=3)


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("ftp://10.0.0.7", "'ftp' is unknown; use one of tcp, tls"),
        ("tcp://", "a host is needed"),
        ("tcp://10.0.0.7:0", "0 is not a port"),
        ("tcp://10.0.0.7:70000", "out of range"),
        ("tcp://10.0.0.7:http", "could not be cast"),
        ("tcp://127.0.0.1,502", "'127.0.0.1,502' is neither a host name nor an IP address"),
        ("tcp://192.168.1:502", "'192.168.1' is neither"),
        ("tls://${PLC}", "is neither a host name"),
        ("fe80::1", "write [fe80::1]"),
        ("tcp://10.0.0.7/path", "unexpected path"),
        ("tcp://10.0.0.7?retries=3", "no option 'retries'"),
        ("tcp://10.0.0.7?context=1", "no option 'context'"),
        ("tcp://10.0.0.7?timeout", "bad query field"),
        ("tcp://10.0.0.7?timeout=soon", "timeout is 'soon', which is not a number"),
        ("tcp://10.0.0.7?timeout=0", "must be above 0"),
        ("udp://10.0.0.7?framing=x", "framing is 'x'"),
        ("rtu://", "a port is needed"),
        ("rtu:///dev/ttyUSB0?framing=ascii", "no option 'framing'"),
        ("rtu:///dev/ttyUSB0?baud=9600", "no option 'baud'; did you mean 'baudrate'?"),
        ("rtu:///dev/ttyUSB0?speed=9600", "write baudrate"),
        ("rtu:///dev/ttyUSB0?databits=8", "write bytesize"),
        ("rtu:///dev/ttyUSB0?unit=3", "set it with unit"),
        ("tcp://10.0.0.7?baudrate=9600", "its options are timeout"),
        ("rtu:///dev/ttyUSB0?parity=M", "parity is 'M'"),
        ("ttyUSB0", "a serial line is rtu:///dev/ttyUSB0"),
        ("rtu:/dev/ttyUSB0", "a serial line is rtu:///dev/ttyUSB0"),
        ("rtu://dev/ttyUSB0", "a serial line is rtu:///dev/ttyUSB0"),
        ("tcp:///dev/ttyUSB0", "a serial line is rtu:///dev/ttyUSB0"),
        ("serial:///dev/tty.usb-1", "a serial line is rtu:///dev/tty.usb-1"),
        ("COM3", "a serial line is rtu://COM3"),
        ("rtu:///dev/ttyUSB0?baudrate=0", "invalid baudrate 0"),
        ("rtu:///dev/ttyUSB0?bytesize=7", "RTU frames need 8 data bits"),
        ("rtu:///dev/ttyUSB0?local_echo=perhaps", "must be true or false"),
        ("tls://plc?key=us.key", "a key without a certificate"),
    ],
)
def test_invalid_url_error_names_the_problem(url: str, message: str) -> None:
    with pytest.raises(ValueError, match=r"^transport ") as raised:
        transport_from_url(url)

    assert repr(url) in str(raised.value)
    assert message in str(raised.value)


@pytest.mark.parametrize(
    "transport",
    [
        Tcp("::1", 5020),
        Tls("plc"),
        Udp("10.0.0.7"),
        RtuOverTcp("10.0.0.7", framing="ascii"),
        Serial("/dev/ttyUSB0"),
    ],
    ids=str,
)
def test_transport_round_trips_through_str(transport: Transport) -> None:
    assert transport_from_url(str(transport)) == transport
    assert len({transport, transport_from_url(str(transport))}) == 1


@pytest.mark.parametrize(
    ("kind", "parameters"),
    [
        (Tcp, {"host": ""}),
        (Tcp, {"host": "h", "port": -1}),
        (Tcp, {"host": "h", "timeout": float("inf")}),
        (Tcp, {"host": "h", "timeout": float("nan")}),
        (RtuOverTcp, {"host": "h", "framing": "mbap"}),
        (Serial, {"port": "/dev/x", "stopbits": 3}),
        (Tls, {"host": "h", "ca": "ca.pem", "context": ssl.create_default_context()}),
    ],
    ids=range(7),
)
def test_invalid_parameters_are_rejected(kind: Any, parameters: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=": "):
        kind(**parameters)


@pytest.mark.parametrize("port", ["502", 502.0, (502,)])
def test_port_and_host_types_are_checked(port: Any) -> None:
    with pytest.raises(TypeError, match=r"Tcp: port .* is not an integer"):
        Tcp("h", port)
    with pytest.raises(TypeError, match="Tcp: 5 is not a string"):
        Tcp(5)  # type: ignore[arg-type]  # on purpose


@pytest.mark.security
@pytest.mark.parametrize(
    "url",
    [
        "tcp://me:plum@plc",
        "me:plum@plc:502",
        "tsl://me:plum@plc",
        "tcp:/me:plum@plc",
        "rtu://me:plum@plc",
        "tcp://me:plum@plc:port",
        "tcp://me:plum@plc?timeout",
        "tcp://tcp://me:plum@plc",
        "tls://me:plum@plc?password=a@plum",
        *[f"tcp://me:plum{delimiter}plum@plc" for delimiter in "/?#@[ \n"],
    ],
)
def test_user_info_is_rejected_without_showing_the_password(url: str) -> None:
    with pytest.raises(ValueError, match=r"@plc.*no users") as raised:
        transport_from_url(url)

    assert "plum" not in str(raised.value)


@pytest.mark.parametrize("url", ["tcp://me:plum@plc", "tls://plc?password=plum"])
@pytest.mark.parametrize(("create", "error"), [(Tcp, ValueError), (Link, TypeError)])
def test_misplaced_url_is_rejected_without_showing_the_password(create, error, url) -> None:
    with pytest.raises(error, match="host") as raised:
        create(url)

    assert "plum" not in str(raised.value)


@pytest.mark.parametrize(
    ("url", "transport"),
    [
        ("tls://plc:802?certificate=me@site.pem", Tls("plc", certificate="me@site.pem")),
        ("rtu:///dev/bus:1@2", Serial("/dev/bus:1@2")),
        ("/dev/bus@2", Serial("/dev/bus@2")),
        ("rtu://./bus@2", Serial("./bus@2")),
        ("rtu://spy:///dev/bus@2", Serial("spy:///dev/bus@2")),
    ],
)
def test_at_sign_in_a_path_or_option_is_not_user_info(url, transport) -> None:
    assert transport_from_url(url) == transport


@pytest.mark.security
@pytest.mark.parametrize("query", ["ca=", "password=plum&ca=&timeout=1"])
def test_empty_ca_in_a_url_is_rejected(query) -> None:
    with pytest.raises(ValueError, match="ca is empty") as raised:
        transport_from_url(f"tls://plc?{query}")

    assert "plum" not in str(raised.value)


@pytest.mark.security
def test_empty_ca_argument_is_rejected() -> None:
    with pytest.raises(ValueError, match="ca is empty"):
        Tls("plc", ca="")


def test_repr_omits_the_key_password() -> None:
    assert "secret" not in repr(Tls("plc", certificate="us.pem", password="secret"))


@pytest.mark.medium
def test_tls_uses_a_custom_context() -> None:
    context = ssl.create_default_context()

    assert Tls("plc", context=context).ssl_context() is context


@pytest.mark.medium
def test_tls_requires_version_1_2() -> None:
    assert Tls("plc").ssl_context().minimum_version == ssl.TLSVersion.TLSv1_2


def test_full_url_omits_the_key_password() -> None:
    transport = transport_from_url("tls://plc?certificate=c.pem&password=hunter2&key=k.pem")

    assert transport.password == "hunter2"
    assert full_url(transport) == "tls://plc:802?certificate=c.pem&key=k.pem"


@pytest.mark.security
@pytest.mark.parametrize(
    "url",
    [
        "tls://plc?password=hunter2&cert=c.pem",
        "tls://plc?key=k.pem&password=hunter2",
        "tls://plc?password=a&hunter2&certificate=c.pem",
        "tls://plc?timeout=soon&password=hunter2",
        "tcp://plc?password=hunter2",
    ],
)
def test_url_errors_redact_the_key_password(url: str) -> None:
    with pytest.raises(ValueError, match=r"password=\*\*\*") as raised:
        transport_from_url(url)

    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("host", "port", "error", "term"),
    [
        ("[::1]", 502, ValueError, "brackets"),
        ("127.0.0.1:502", 502, ValueError, "separately"),
        ("127.0.0.1", None, TypeError, "port"),
    ],
)
def test_invalid_tcp_endpoint_is_rejected(
    host: str, port: Any, error: type[Exception], term: str
) -> None:
    with pytest.raises(error, match=term):
        Tcp(host, port)


@pytest.mark.parametrize("timeout", [None, "3", Decimal(3), timedelta(seconds=3)], ids=repr)
def test_timeout_must_be_a_number(timeout: Any) -> None:
    with pytest.raises(TypeError, match="number of seconds"):
        Tcp("127.0.0.1", timeout=timeout)


def test_invalid_certificate_is_reported_for_a_path_object(tmp_path: Path) -> None:
    ca: Any = tmp_path / "ca.pem"
    ca.write_text("not a certificate")

    with pytest.raises(OSError, match=r"ca\.pem"):
        Tls("127.0.0.1", ca=ca).ssl_context()


@pytest.mark.medium
@pytest.mark.parametrize("password", ["wrong", None])
def test_wrong_key_password_is_reported(tmp_path: Path, password: str | None) -> None:
    from cryptography.hazmat.primitives import serialization

    files = certificate_files()
    key = serialization.load_pem_private_key(files.client_key.read_bytes(), None)
    key_file = tmp_path / "key.pem"
    key_file.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"right"),
        )
    )
    transport = Tls(
        "127.0.0.1", certificate=str(files.client), key=str(key_file), password=password
    )

    with pytest.raises(OSError, match="password is wrong"):
        transport.ssl_context()
