# SPDX-License-Identifier: Apache-2.0
"""The BEAM exporter's configuration file: schema, validation and connection settings.

`heliograph.beam` is imported lazily, so that a gateway without BEAM nodes doesn't load it.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator, Mapping
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from heliograph import Telemetry
from heliograph._util.files import yaml_tree
from heliograph._util.files.problems import FileProblems, StopReadingError, Where
from heliograph._util.files.scalar_shapes import (
    Flag,
    Integer,
    Text,
    ValidatedMapping,
    ValidatedValue,
)
from heliograph._util.files.shapes import Either, Key, ListOf, MapOf, Record, check_file
from heliograph._util.hosts import split_address
from heliograph.catalog.errors import ConfigError
lazy from heliograph.apps._beam.span_options import check_span_options
lazy from heliograph.beam import BeamError, Node, connect
lazy from heliograph.beam._catalogs import read, select
lazy from heliograph.beam._distribution.cookies import find_cookie
lazy from heliograph.catalog import CatalogError, PatternError
lazy from heliograph.otel import ConfigurationError
lazy from heliograph.otel._settings.configuration import Options, resolve_settings


class _TextOrFlag(Either):
    """A union that uses `second` for booleans."""

    def check(self, node: yaml_tree.Node, where: Where, problems: FileProblems) -> ValidatedValue:
        is_flag = isinstance(node, yaml_tree.Scalar) and isinstance(node.value, bool)
        return (self.second if is_flag else self.first).check(node, where, problems)


NODE_NAME: Final = r"[^@/\s]+@[^@/\s]+"
_FILE: Final = Text("a path")
_EVENT: Final = Text("a dotted name", r"[a-z][a-z0-9_]*(\.[a-z][a-z0-9_]*)*", "shop.repo.query")
_REMOTE_EVENT: Final = Text(
    "an event's name on the node", r"[^.]+(\.[^.]+)*", "Elixir.Shop.Cart.emptied"
)
_SPAN: Final = Text("a span's name")
_MAX_PORT: Final = 65535
_PORT: Final = Integer(1, _MAX_PORT)
_COOKIE: Final = Key(
    "cookie_file",
    _FILE,
    "Path to the cookie file, which must not be readable by other users",
    default_description="the environment variable HELIOGRAPH_BEAM_COOKIE, then ~/.erlang.cookie",
)

_TLS: Final = Record(
    "tls",
    "TLS settings for nodes started with `-proto_dist inet_tls`",
    (
        Key(
            "ca_file",
            _FILE,
            "Path to the PEM file of the CA that signs the nodes' certificates",
            required=True,
        ),
        Key("certificate", _FILE, "Path to the client certificate, in PEM format"),
        Key(
            "key",
            _FILE,
            "Path to the private key, in PEM format",
            default_description="the certificate file",
        ),
    ),
)

_NODE: Final = Record(
    "node",
    "One Erlang or Elixir node",
    (
        Key(
            "catalogs",
            ListOf(Text("a name or a path"), min_items=1),
            "Catalogs that declare the events",
            default_description="the catalogs of the libraries running on the node",
        ),
        Key(
            "events",
            ListOf(Text("a pattern")),
            "Patterns of events to observe",
            default_description="all",
        ),
        Key("names", MapOf(_REMOTE_EVENT, _EVENT), "Maps event names on the node to catalog names"),
        Key(
            "span_names",
            MapOf(_SPAN, Text("a template")),
            "Maps spans to their exported names, such as `{method} {route}`",
        ),
        Key(
            "quiet_spans",
            ListOf(_SPAN),
            "Root spans whose traces are only exported if they contain a failure",
        ),
        Key(
            "service_name",
            Text(),
            "The service name",
            default_description="the node name before the @",
        ),
        _COOKIE,
        Key("port", _PORT, "The node's distribution port", default_description="looked up in EPMD"),
        Key("epmd_port", _PORT, "EPMD's port", default_description="4369"),
        Key(
            "tls",
            _TLS,
            "TLS certificates",
            default_description="plain TCP, for localhost or a tunnel",
        ),
        Key("sensitive", Flag(), "Whether to export fields marked as sensitive", default=False),
        Key(
            "standby",
            Flag(),
            "Whether to wait while another exporter observes the node",
            default=False,
        ),
    ),
)

NODES: Final = MapOf(Text("a node's name", NODE_NAME, "shop@127.0.0.1"), _NODE)
"""The schema of the `nodes` section, which is keyed by node name."""

EXPORT: Final = Record(
    "file",
    "The nodes to observe and the destination of their telemetry",
    (
        Key("nodes", NODES, "The nodes to observe"),
        Key(
            "endpoint",
            Text("a URL"),
            "Collector URL",
            default_description="OTEL_EXPORTER_OTLP_ENDPOINT",
        ),
        Key(
            "health",
            Text("host:port", r"\S+:[0-9]{1,5}", "127.0.0.1:8089"),
            "Listen address for /health, /healthz and /readyz",
            default_description="disabled",
        ),
        Key(
            "disk_buffer",
            _TextOrFlag(Text("a directory"), Flag()),
            "Directory of the disk buffer, which preserves telemetry across outages and restarts. "
            "With `false`, telemetry is buffered only in memory",
            default_description="the file's name with the suffix .kept",
        ),
        _COOKIE,
    ),
)

DEFAULT: Final = """\
# Send SIGHUP to reload this file. Nodes whose settings are unchanged stay connected.
endpoint: http://127.0.0.1:4318
health: 127.0.0.1:8089
disk_buffer: kept            # a directory; its data survives collector outages and crashes
cookie_file: cookie          # must not be readable by others: chmod 600 cookie

nodes:
  shop@127.0.0.1:            # detects the libraries running on the node
    span_names:
      phoenix.endpoint: "{method} {route}"
  jobs@127.0.0.1:
    catalogs: [oban, vm]
    service_name: jobs
    quiet_spans: [oban.plugin, oban.notifier.notify, oban.peer.election]
"""


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The settings for one node. The gateway file's reference describes each attribute.

    An edited catalog applies from the node's next connection.
    """

    name: str
    catalogs: tuple[str, ...] | None = None
    events: tuple[str, ...] = ()
    names: Mapping[str, str] = field(default_factory=dict)
    service_name: str | None = None
    cookie_file: Path | None = None
    port: int | None = None
    epmd_port: int | None = None
    tls: Mapping[str, Path] | None = None
    sensitive: bool = False
    standby: bool = False
    span_names: Mapping[str, str] = field(default_factory=dict)
    quiet_spans: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if self.tls is None:
            return
        if "ca_file" not in self.tls or set(self.tls) - {key.name for key in _TLS.keys}:
            raise ValueError(
                f"invalid tls keys {sorted(self.tls)} for the node {self.name}: "
                "expected ca_file, and optionally certificate and key"
            )

    @property
    def service(self) -> str:
        """The service name, which defaults to the part of the node name before the @."""
        return self.service_name or self.name.partition("@")[0]

    def check(self) -> None:
        """Validate the settings that can be checked without connecting to the node.

        Raises:
            CookieError: No cookie was found, or other users can read the cookie file.
            CatalogError: A catalog is invalid or unknown, or doesn't match the span options.
            PatternError: `events` or `names` refers to an undeclared event.
            OSError: A certificate can't be read.
        """
        find_cookie(self.cookie_file)
        self.context()
        if self.catalogs is not None:
            select(read(self.catalogs), self.events, self.names)
        check_span_options(self.catalogs, self.span_names, self.quiet_spans)

    def context(self) -> ssl.SSLContext | None:
        """Create the SSL context for the node, or return None for plain TCP.

        Raises:
            OSError: A file can't be read or contains no certificate.
        """
        if self.tls is None:
            return None
        with _naming_files(self.tls["ca_file"]):
            ssl_context = ssl.create_default_context(cafile=self.tls["ca_file"])
        if "certificate" in self.tls:
            certificate = self.tls["certificate"]
            key = self.tls.get("key")
            with _naming_files(certificate, key):
                ssl_context.load_cert_chain(certificate, key)
        return ssl_context


@contextmanager
def _naming_files(*paths: Path | None) -> Iterator[None]:
    """Add the paths to an error from the `ssl` module, which doesn't name the file."""
    try:
        yield
    except OSError as error:
        files = " and ".join(str(path) for path in paths if path is not None)
        raise type(error)(error.errno, f"cannot load {files}: {error.strerror}") from None


def open_config(
    config: NodeConfig, telemetry: Telemetry | None = None
) -> AbstractAsyncContextManager[Node]:
    """Connect to a node; see `heliograph.beam.connect`.

    Args:
        config: The node's settings.
        telemetry: The dispatcher on which to emit the node's events.
    """
    return connect(
        config.name,
        cookie_file=config.cookie_file,
        port=config.port,
        epmd_port=config.epmd_port,
        tls=config.context(),
        telemetry=telemetry,
    )


@dataclass(frozen=True, slots=True)
class ExportConfig:
    """The exporter's configuration.

    Attributes:
        nodes: The nodes, by name.
        endpoint: The collector's URL, or None to use the standard environment variables.
        health: The health server's listen address, or None to disable it.
        path: The configuration file, if there is one.
        disk_buffer: The disk buffer's directory, or None to buffer in memory.
        otlp: Additional arguments for `heliograph.otel.configure`.
    """

    nodes: Mapping[str, NodeConfig]
    endpoint: str | None = None
    health: str | None = None
    path: Path | None = None
    disk_buffer: Path | None = None
    otlp: Mapping[str, Any] = field(default_factory=dict)


def find_errors(config: ExportConfig, *, strict: bool = False) -> list[str]:
    """Return the errors in the nodes' settings and, if there are none, in the export settings.

    Args:
        config: The configuration to check, without connecting to anything.
        strict: Whether an invalid OTEL_* environment variable is an error instead of a warning.
    """
    errors = []
    for node in config.nodes.values():
        try:
            node.check()
        except (BeamError, CatalogError, PatternError, OSError) as error:
            errors.append(f"{node.name}: {error}")
    if errors:
        return errors
    try:
        resolve_settings(Options(endpoint=config.endpoint), strict=strict)
    except ConfigurationError as error:
        return [str(problem) for problem in error.faults]
    return []


def load(path: str | os.PathLike[str]) -> ExportConfig:
    """Load and validate a configuration file.

    Raises:
        ConfigError: The file is invalid. The error lists every problem with its line number.
    """
    faults = FileProblems()
    config: ExportConfig | None = None
    with suppress(StopReadingError):
        top = check_file(path, EXPORT, faults, "beam")
        if top is not None:
            if "nodes" not in top and "nodes" not in top.invalid_keys:
                faults.add("no nodes are configured", top.where, "add one under `nodes`")
            if top.get("health") is not None:
                _, port = split_address(top.get("health"))
                if port > _MAX_PORT:
                    fix = f"use a port from 0 to {_MAX_PORT}"
                    faults.add(f"invalid port {port}", top.members["health"].where, fix)
            config = _build_config(Path(path), top)
    if faults or config is None:
        raise ConfigError(faults)
    return config


def _build_config(path: Path, top: ValidatedMapping) -> ExportConfig:
    nodes = read_nodes(top.entry("nodes"), path.parent, top.get("cookie_file"))
    disk_buffer = _locate_disk_buffer(path, top.get("disk_buffer", True))
    return ExportConfig(nodes, top.get("endpoint"), top.get("health"), path, disk_buffer)


def _locate_disk_buffer(path: Path, setting: str | bool) -> Path | None:
    """Return the disk buffer's directory for the configuration file at `path`."""
    if isinstance(setting, str):
        return path.parent / setting
    # Under systemd, the file's own directory is usually read-only.
    state_directory = os.environ.get("STATE_DIRECTORY", "").partition(":")[0]
    return Path(state_directory or path.parent, f"{path.stem}.kept") if setting else None


def read_nodes(
    section: ValidatedMapping,
    directory: Path,
    cookie: str | None = None,
) -> dict[str, NodeConfig]:
    """Build the node settings from a section that has been validated against `NODES`.

    Args:
        section: The validated section.
        directory: The base directory for relative paths.
        cookie: The cookie file for nodes that don't specify one.
    """
    return {
        name: _build_node(name, validated.value, directory, cookie)
        for name, validated in section.members.items()
        if validated.value is not None
    }


def _build_node(
    name: str, entry: ValidatedMapping, directory: Path, cookie: str | None
) -> NodeConfig:
    cookie = entry.get("cookie_file", cookie)
    tls = entry.entry("tls").members
    tls_files = {key: directory / validated.value for key, validated in tls.items()}
    catalogs = [
        str(directory / item.value) if item.value.endswith((".yaml", ".yml")) else item.value
        for item in entry.items("catalogs")
    ]
    options = {
        **entry.plain(),
        "catalogs": tuple(catalogs) or None,
        "cookie_file": None if cookie is None else directory / cookie,
        # Validation has already reported a missing `ca_file`, with its line.
        "tls": tls_files if "ca_file" in tls_files else None,
    }
    return NodeConfig(name, **options)
