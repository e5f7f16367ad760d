# SPDX-License-Identifier: Apache-2.0
"""Modbus transport settings: TCP, TLS, UDP, RTU over TCP, and serial lines (RS-485, RS-232).

    Tcp("192.168.1.20")
    Tls("plc.example", ca="ca.pem", certificate="client.pem", key="client.key")
    Serial("/dev/ttyUSB0", baudrate=9600, parity="E")

A transport only describes a connection; a `Link` opens it. Transports are immutable and hashable,
and compare equal when all their parameters are equal.

`transport_from_url` parses the URL form used on command lines and in configuration files.
"""

from __future__ import annotations

import math
import os
import re
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields
from numbers import Real
from pathlib import Path
from typing import ClassVar, Literal, TypeAlias
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

from heliograph._util.files.problems import did_you_mean
from heliograph._util.hosts import format_address, is_host
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph._util.public_classes import annotation_of, set_module
from heliograph._util.records import FrozenRecord
from heliograph.modboss._timing import (
    DEFAULT_TIMEOUT,
    INTER_FRAME_DELAY_CHARS,
    MIN_INTER_FRAME_DELAY_S,
)

__all__ = [
    "Framing",
    "RtuOverTcp",
    "Serial",
    "Tcp",
    "Tls",
    "Transport",
    "Udp",
    "transport_from_url",
]

type Framing = Literal["mbap", "rtu", "ascii"]
"""The frame format: Modbus/TCP's MBAP header, or one of the two serial transmission modes."""

# The registered ports of Modbus/TCP and of Modbus/TCP Security (2018).
_DEFAULT_PORT = 502
_DEFAULT_TLS_PORT = 802
# Transport fields that cannot be set through a URL's query string.
_NOT_IN_URLS = {"context", "source", "host", "port"}
# Option names used by other tools, for which fuzzy matching would suggest the wrong option.
_OPTION_ALIASES = {"speed": "baudrate", "databits": "bytesize", "cert": "certificate"}
_PARITIES = {"none": "N", "even": "E", "odd": "O"}
# Matches the name of a serial port at the end of a string or before its query.
_SERIAL_PORT = lazy_pattern(
    r"(?i)(?:^|[:/])(?:(?:dev/)?(?P<file>tty[a-z]*[0-9]+|(?:tty\.|cu\.|serial/)[^?]+)|(?P<com>com[0-9]+))"
    r"(?:$|\?)"
)
# Matches up to the last `@` before the options, because a password may contain any delimiter.
# The path or pyserial URL of a serial port has no user info.
_USER_INFO = lazy_pattern(
    r"(?is)^(?!(?:rtu|ascii)://\w+://)(?P<scheme>[\w+]+://)?+(?!\.*/)(?:(?!\?\w+=).)*@"
)


class _TransportBase(FrozenRecord):
    """Base class of all transports."""

    __slots__ = ()
    network: ClassVar[str]

    def __post_init__(self) -> None:
        _validate(self)  # type: ignore[arg-type]  # every subclass is a transport

    @property
    def place(self) -> str:
        """A key that is equal for all transports to the same endpoint, regardless of options.

        Units with the same key share a connection, as most serial device servers accept only one.
        """
        host, port = self.address  # type: ignore[attr-defined]  # defined by every subclass
        if port is not None:
            return f"{self.network}://{host.lower()}:{port}"
        # A serial port can have aliases, such as the symlinks in /dev/serial/by-id.
        return f"{self.network}://{os.path.realpath(host) if host.startswith('/') else host}"


class _NetworkTransport(_TransportBase):
    """Base class of the transports that have a host and a port."""

    __slots__ = ()
    host: str
    port: int

    @property
    def address(self) -> tuple[str, int]:
        """Host and port."""
        return self.host, self.port


@set_module("heliograph.modboss")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Tcp(_NetworkTransport):
    """Modbus/TCP.

    Args:
        host: Host name or IP address.
        port: TCP port.
        timeout: Seconds to wait for the connection and for each response.
        source: Local address and port to connect from.

    Raises:
        ValueError: The host, port or timeout is invalid.
    """

    host: str
    port: int = _DEFAULT_PORT
    timeout: float = DEFAULT_TIMEOUT
    source: tuple[str, int] | None = None

    framing: ClassVar[Framing] = "mbap"
    network: ClassVar[str] = "tcp"

    def __str__(self) -> str:
        return _format_url("tcp", self.host, self.port)


@set_module("heliograph.modboss")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Tls(_NetworkTransport):
    """Modbus/TCP Security: Modbus/TCP over TLS with mutual authentication.

    Args:
        host: Host name or IP address.
        port: TCP port.
        timeout: Seconds to wait for the connection, including the handshake, and for each response.
        source: Local address and port to connect from.
        ca: Path to a PEM file of trusted CA certificates. Defaults to the system's trust store.
        certificate: Path to a PEM file with the client certificate and any intermediates.
        key: Path to the private key, or None if the certificate file contains it.
        password: Password of the private key.
        server_hostname: The name to verify in the device's certificate. Defaults to `host`.
        context: A custom SSL context, used instead of `ca`, `certificate`, `key` and `password`.
            Python rejects the certificates of some older devices. To accept them,
            clear `ssl.VERIFY_X509_STRICT` in the `verify_flags` of `ssl.create_default_context()`.

    Raises:
        ValueError: The host, port or timeout is invalid, `ca` is empty, `context` is combined with
            files, or `key` is set without `certificate`.
    """

    host: str
    port: int = _DEFAULT_TLS_PORT
    timeout: float = DEFAULT_TIMEOUT
    source: tuple[str, int] | None = None
    ca: str | None = None
    certificate: str | None = None
    key: str | None = None
    password: str | None = field(default=None, repr=False)
    server_hostname: str | None = None
    context: ssl.SSLContext | None = None

    framing: ClassVar[Framing] = "mbap"
    network: ClassVar[str] = "tcp"

    def __post_init__(self) -> None:
        _validate(self)
        if self.ca == "":  # as from an unset variable, which must not widen the trust
            raise ValueError(f"{self}: ca is empty; set it, or omit it to trust the system's CAs")
        if self.context is not None and (self.ca or self.certificate or self.key):
            raise ValueError(f"{self}: pass either a context or files, not both")
        if self.key is not None and self.certificate is None:
            raise ValueError(f"{self}: a key without a certificate; set certificate too")

    def ssl_context(self) -> ssl.SSLContext:
        """Return the SSL context. This reads the certificate files, so it may block.

        Raises:
            OSError: A file cannot be read, or is not a valid certificate or key.
        """
        if self.context is not None:
            return self.context
        with _add_paths_to_errors(self.ca):
            context = ssl.create_default_context(cafile=self.ca)
        # Modbus/TCP Security requires TLS 1.2 or later.
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        if self.certificate is not None:
            with _add_paths_to_errors(self.certificate, self.key):
                # With None, OpenSSL would prompt on the terminal for an encrypted key's password.
                context.load_cert_chain(self.certificate, self.key, self.password or "")
        return context

    def __str__(self) -> str:
        return _format_url("tls", self.host, self.port)


@set_module("heliograph.modboss")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Udp(_NetworkTransport):
    """Modbus over UDP, with MBAP or serial framing.

    Args:
        host: Host name or IP address.
        port: UDP port.
        timeout: Seconds to wait for each response.
        framing: `"mbap"`, or, for some gateways, `"rtu"` or `"ascii"`.

    Raises:
        ValueError: The host, port, timeout or framing is invalid.
    """

    host: str
    port: int = _DEFAULT_PORT
    timeout: float = DEFAULT_TIMEOUT
    framing: Framing = "mbap"

    network: ClassVar[str] = "udp"

    def __str__(self) -> str:
        return _format_url("udp", self.host, self.port)


@set_module("heliograph.modboss")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class RtuOverTcp(_NetworkTransport):
    """Serial frames tunneled over TCP, as used by transparent serial device servers.

    Args:
        host: Host name or IP address.
        port: TCP port.
        timeout: Seconds to wait for the connection and for each response.
        source: Local address and port to connect from.
        framing: `"rtu"` or `"ascii"`.

    Raises:
        ValueError: The host, port, timeout or framing is invalid.
    """

    host: str
    port: int = _DEFAULT_PORT
    timeout: float = DEFAULT_TIMEOUT
    source: tuple[str, int] | None = None
    framing: Literal["rtu", "ascii"] = "rtu"

    network: ClassVar[str] = "tcp"

    def __str__(self) -> str:
        return _format_url(f"{self.framing}+tcp", self.host, self.port)


def with_other_framing(transport: object) -> Tcp | RtuOverTcp | None:
    """Return the same TCP endpoint with the other framing, or None for other transports.

    It is worth trying both, because most Ethernet-to-serial converters ship in transparent mode.
    """
    if isinstance(transport, Tcp):
        return RtuOverTcp(transport.host, transport.port, transport.timeout, transport.source)
    if isinstance(transport, RtuOverTcp):
        return Tcp(transport.host, transport.port, transport.timeout, transport.source)
    return None


@set_module("heliograph.modboss")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class Serial(_TransportBase):
    """A serial line, such as RS-485, in RTU or ASCII mode.

    Serial frames have no transaction ID. After a timeout, the link therefore makes sure that a
    late response is not matched to another request, which may take an extra short read.

    Args:
        port: A device path such as `/dev/ttyUSB0`, or a pyserial URL such as `socket://host:port`.
            `rfc2217://` is not supported.
        framing: `"rtu"` or `"ascii"`.
        baudrate: Bits per second.
        bytesize: Data bits, 7 or 8. RTU requires 8.
        parity: `"N"`, `"E"` or `"O"`. The specification's default is even, but most devices ship
            with no parity.
        stopbits: 1 or 2.
        timeout: Seconds to wait for each response to start, once the request is transmitted.
        local_echo: Whether the adapter is known to echo transmitted bytes, as two-wire RS-485
            adapters may. If false, the link detects an echo with a read before the first write.

    Raises:
        ValueError: An argument is invalid.
    """

    port: str
    framing: Literal["rtu", "ascii"] = "rtu"
    baudrate: int = 19200
    bytesize: Literal[7, 8] = 8
    parity: Literal["N", "E", "O"] = "N"
    stopbits: Literal[1, 2] = 1
    timeout: float = DEFAULT_TIMEOUT
    local_echo: bool = False

    network: ClassVar[str] = "serial"

    def __post_init__(self) -> None:
        _validate(self)
        if self.baudrate < 1:
            raise ValueError(f"{self}: invalid baudrate {self.baudrate}; it must be positive")
        for name, values in (
            ("bytesize", (7, 8)),
            ("parity", ("N", "E", "O")),
            ("stopbits", (1, 2)),
        ):
            if getattr(self, name) not in values:
                raise ValueError(
                    f"{self}: {name} is {getattr(self, name)!r}; it must be one of {values}"
                )
        if self.framing == "rtu" and self.bytesize != 8:
            raise ValueError(f"{self}: RTU frames need 8 data bits; only ASCII allows 7")

    @property
    def address(self) -> tuple[str, None]:
        """The serial port in place of a host, and None in place of a port number."""
        return self.port, None

    def __str__(self) -> str:
        return f"{self.framing}://{self.port}"


Transport: TypeAlias = Tcp | Tls | Udp | RtuOverTcp | Serial
"""Any of the supported transports."""

_FRAMINGS = {Udp: ("mbap", "rtu", "ascii"), RtuOverTcp: ("rtu", "ascii"), Serial: ("rtu", "ascii")}


def transport_from_url(url: str, port: int | None = None) -> Transport:
    """Parse a URL into a transport.

    The supported forms are `tcp://host:502`, `tls://host:802`, `udp://host:502`,
    `rtu+tcp://host:502`, `ascii+tcp://host:502`, `rtu:///dev/ttyUSB0` and `ascii:///dev/ttyUSB0`.
    A bare `host` or `host:port` means TCP, and a bare path means RTU. Other options go in the query
    string: `rtu:///dev/ttyUSB0?baudrate=9600&parity=E`, `tls://plc?ca=ca.pem&certificate=us.pem`.
    In their values, write `&`, `#` and `+` as `%26`, `%23` and `%2B`.

    Args:
        url: The URL to parse.
        port: The default port for a `tcp` address. None means 502.

    Raises:
        ValueError: The URL is invalid. The message identifies the offending part.
    """
    scheme, separator, rest = url.partition("://")
    scheme = scheme.lower()
    if not separator:
        scheme, rest = ("rtu" if url.startswith("/") else "tcp"), url
    line = serial_url(url)
    url = redact_password(url)  # from here on, it is only used in error messages
    if _USER_INFO.match(url):
        raise ValueError(f"transport {url!r}: Modbus has no users; remove the user and the @")
    prefix, has_password, _ = rest.lower().partition("password=")
    if has_password and ("?" not in prefix or "=" in prefix.rpartition("&")[2]):
        # The password would become part of the host or of another option, which errors quote.
        raise ValueError(f"transport {url!r}: put ? before the first option, and & between options")
    hint = f"; a serial line is {line}" if line else ""
    if line and not separator and scheme == "tcp":
        raise ValueError(f"transport {url!r}: it looks like a serial port{hint}")
    try:
        parts = urlsplit(f"x://{rest}")
        url_port = parts.port
        options = dict(parse_qsl(parts.query, strict_parsing=True)) if parts.query else {}
    except ValueError as exc:
        fix = f"; write [{rest}]" if is_host(rest) else ""  # an IPv6 address
        problem = str(exc)
        if "password=***" in url.lower() and "query" in problem:  # it may quote the password
            problem = "an option has no value; write & in a password as %26"
        raise ValueError(f"transport {url!r}: {problem}{fix}") from None
    kinds: dict[str, tuple[type[Transport], dict[str, str]]] = {
        "tcp": (Tcp, {}),
        "tls": (Tls, {}),
        "udp": (Udp, {}),
        "rtu+tcp": (RtuOverTcp, {"framing": "rtu"}),
        "ascii+tcp": (RtuOverTcp, {"framing": "ascii"}),
        "rtu": (Serial, {"framing": "rtu"}),
        "ascii": (Serial, {"framing": "ascii"}),
    }
    if scheme not in kinds:
        schemes = ", ".join(kinds)
        raise ValueError(f"transport {url!r}: {scheme!r} is unknown; use one of {schemes}{hint}")
    kind, implied = kinds[scheme]
    values: dict[str, object] = dict(implied)
    if kind is Serial:
        values["port"] = unquote(parts.netloc + parts.path)
        if parts.netloc == "dev":
            raise ValueError(f"transport {url!r}: a slash is missing before dev{hint}")
    else:
        if parts.path not in {"", "/"}:
            text = f"unexpected path {parts.path!r}{hint}"
            raise ValueError(f"transport {url!r}: {text}")
        values["host"] = parts.hostname or ""
        if url_port is None and scheme == "tcp":
            url_port = port
        if url_port is not None:
            values["port"] = url_port
    if kind is Tls and "ca=" in parts.query.split("&"):
        options.setdefault("ca", "")  # `parse_qsl` omits an empty value
    types = {option.name: annotation_of(option) for option in fields(kind)}
    for name, text in options.items():
        if name not in types or name in values or name in _NOT_IN_URLS:
            others = [option for option in types if option not in {*implied, *_NOT_IN_URLS}]
            fix = f"its options are {', '.join(others)}"
            if (word := _OPTION_ALIASES.get(name)) in others:
                fix = f"write {word}"
            elif name in {"unit", "slave", "id"}:
                fix = "the unit ID is not part of the address; set it with unit"
            else:
                fix = did_you_mean(name, others, fix)
            raise ValueError(f"transport {url!r}: it takes no option {name!r}; {fix}")
        values[name] = _parse_option(url, name, text, types[name])
    try:
        return kind(**values)  # type: ignore[arg-type]  # converted to the field types above
    except ValueError as exc:
        raise ValueError(f"transport {url!r}: {exc}") from None


def full_url(transport: Transport) -> str:
    """Return the transport's URL, including its non-default options.

    The timeout is omitted because scans use a shorter one than is suitable for normal reads. The
    password of a TLS key is omitted because the URL is printed and written to generated files.
    """
    omitted = {*_NOT_IN_URLS, "timeout", "password"}
    if not isinstance(transport, Udp):
        omitted.add("framing")  # implied by the scheme
    options = {
        option.name: value
        for option in fields(transport)
        if option.name not in omitted
        and (value := getattr(transport, option.name)) != option.default
    }
    return f"{transport}?{urlencode(options, safe='/')}" if options else str(transport)


def redact_password(url: str) -> str:
    """Return a URL as the user wrote it, but with its user info and `password` option masked."""
    # Text after an unescaped `&` belongs to the password unless it is another option.
    url = re.sub(r"(?is)(?<=password=).*?(?=&[^&=]*=|$)", "***", url)
    return _USER_INFO.sub(r"\g<scheme>***@", url)


def serial_url(text: str) -> str:
    """Return the URL of the serial port named in `text` (such as `ttyUSB0`), or an empty string."""
    match = _SERIAL_PORT.search(text)
    if match is None:
        return ""
    return f"rtu://{match['com']}" if match["com"] else f"rtu:///dev/{match['file']}"


def unit_problem(transport: Transport, unit: int, *, written: bool = False) -> str:
    """Return why a unit ID is invalid on this transport, or an empty string if it is valid.

    The broadcast address is only valid for writes.
    """
    if transport.framing == "mbap" or 0 < unit <= 255 or (written and not unit):
        return ""
    return f"{unit} is not a unit of a serial line; unit IDs range from 1 to 255"


def character_time(transport: Transport) -> float:
    """Return the time to transmit one character in seconds, or 0 for network transports."""
    if not isinstance(transport, Serial):
        return 0.0
    bits = 1 + transport.bytesize + (transport.parity != "N") + transport.stopbits
    return bits / transport.baudrate


def inter_frame_delay(transport: Transport) -> float:
    """Return the RTU inter-frame delay (t3.5) in seconds, or 0 for other transports."""
    if not isinstance(transport, Serial) or transport.framing != "rtu":
        return 0.0
    return max(INTER_FRAME_DELAY_CHARS * character_time(transport), MIN_INTER_FRAME_DELAY_S)


def _parse_option(url: str, name: str, text: str, annotation: str) -> object:
    """Convert a query parameter to the type of the corresponding transport field."""
    if annotation == "bool":
        if text.lower() not in {"true", "false"}:
            raise ValueError(f"transport {url!r}: {name} is {text!r}; it must be true or false")
        return text.lower() == "true"
    if name == "parity":
        return _PARITIES.get(text.lower(), text.upper())
    convert: type[int | float] | None = None
    if annotation == "int" or name in {"bytesize", "stopbits"}:
        convert = int
    elif annotation == "float":
        convert = float
    if convert is None:
        return text
    try:
        return convert(text)
    except ValueError:
        raise ValueError(f"transport {url!r}: {name} is {text!r}, which is not a number") from None


@contextmanager
def _add_paths_to_errors(*files: str | None) -> Iterator[None]:
    """Add the file names to errors from `ssl`, whose own messages don't include them."""
    names = [os.fspath(file) for file in files if file is not None]
    try:
        for name in names:
            Path(name).open("rb").close()
        yield
    except ssl.SSLError as error:
        # OpenSSL reports a key that it can't decrypt like a file that it can't parse.
        if not error.reason and any(b"ENCRYPTED" in Path(name).read_bytes() for name in names):
            problem = "the key's password is wrong or missing, or the certificate is not in PEM"
            raise OSError(f"{' with '.join(names)}: {problem}") from error
        reason = error.reason or error.strerror
        raise OSError(f"{' with '.join(names)}: no certificate or key in PEM: {reason}") from error
    except OSError as error:
        text = f"{error.strerror}: {error.filename or ' or '.join(names)}"
        raise type(error)(error.errno, text) from error


def _format_url(scheme: str, host: str, port: int) -> str:
    return f"{scheme}://{format_address(host, port)}"


def _validate(transport: Transport) -> None:
    kind = type(transport).__name__
    host, port = transport.address
    if not isinstance(host, str):
        raise TypeError(f"{kind}: {host!r} is not a string; expected a host name, address or path")
    is_network = not isinstance(transport, Serial)
    if is_network and not isinstance(port, int):
        raise TypeError(f"{kind}: port {port!r} is not an integer")
    if not host:
        raise ValueError(f"{kind}: a {'port' if kind == 'Serial' else 'host'} is needed")
    if is_network and not is_host(host):
        raise ValueError(
            f"{redact_password(host)!r} is neither a host name nor an IP address; expected a host "
            "such as 192.168.1.20, with the port specified separately"
        )
    if is_network and host.startswith("["):
        raise ValueError(f"{kind}: invalid host {host!r}; only a URL has brackets, so omit them")
    if port is not None and not 0 < port < 65536:
        raise ValueError(f"{kind}: {port} is not a port; ports range from 1 to 65535")
    timeout: object = transport.timeout
    if not isinstance(timeout, Real):
        raise TypeError(f"{kind}: timeout {timeout!r} is not a number of seconds")
    if not 0 < transport.timeout < math.inf:
        raise ValueError(f"{transport}: the timeout is {transport.timeout} s; it must be above 0")
    framings = _FRAMINGS.get(type(transport))
    if framings is not None and transport.framing not in framings:
        raise ValueError(
            f"{transport}: framing is {transport.framing!r}; it must be one of {framings}"
        )
