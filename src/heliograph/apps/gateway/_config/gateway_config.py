# SPDX-License-Identifier: Apache-2.0
"""The dataclasses of a loaded gateway configuration. `settings` documents each key."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields, is_dataclass, replace
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from typing import Any, Final

from heliograph._util.files.problems import Where
from heliograph._util.public_classes import set_module
from heliograph._util.scalars import digits
from heliograph.apps._beam import NodeConfig
from heliograph.apps.gateway._config.alarm_limits import AlarmLimits, to_finite_float
from heliograph.apps.gateway._config.settings import CLUSTER, GATEWAY, GROUP
from heliograph.apps.gateway._config.value_shapes import Hours
from heliograph.catalog._handlers_file import Handlers
from heliograph.modboss import Ignore, Schema, Transport
from heliograph.store import DiskBuffer

type KeyPath = tuple[str | int, ...]
"""The keys and list indexes that lead to a value in the file, such as `("otlp", "delay")`."""

MAX_BITS: Final = 64
"""The longest list of booleans that gets one series per bit. Longer ones count as raw memory."""


@dataclass(frozen=True, slots=True)
class Group:
    """A set of mappings that are polled together.

    See the gateway file reference for the attributes.
    """

    name: str
    names: tuple[str, ...] | None
    every: float
    dead_bands: Mapping[str, float] = field(default_factory=dict, hash=False)
    repeat: float = GROUP.defaults["repeat"]
    log: bool = GROUP.defaults["log"]


@dataclass(frozen=True, slots=True)
class Serve:
    """An address at which Modbus clients can access a device. See the gateway file reference.

    Attributes:
        meter: The meter model to emulate (`as` in the file).
    """

    listen: str
    cache_ttl: float
    allow: tuple[IPv4Network | IPv6Network, ...] = ()
    writes: tuple[str, ...] = ()
    meter: str | None = None


REPEATS_ADVICE: Final = (
    "add `repeats: true` to the rule if the device has a watchdog, and `repeats: false` otherwise"
)


@dataclass(frozen=True, slots=True)
class WriteRule:
    """The constraints on writing a mapping. See the gateway file reference.

    Attributes:
        lease: The lease duration in seconds (`for` in the file).
    """

    minimum: float | None = None
    maximum: float | None = None
    safe: Any = None
    lease: float | None = None
    max_per_day: int | None = None
    timer: str | None = None
    repeats: bool = False

    @property
    def skips_unchanged(self) -> bool:
        """Whether a value that the device already holds isn't written, to spare its memory."""
        spares_memory = self.lease is not None or self.max_per_day is not None
        return spares_memory and not self.repeats and self.timer is None

    def forbids(self, value: object) -> str | None:
        """Return the reason why a value must not be written, or None if it is allowed."""
        if self.minimum is None and self.maximum is None:
            return None
        number = to_finite_float(value)
        if number is None:
            return f"{value} is not a number, but its rule has limits"
        if self.minimum is not None and number < self.minimum:
            return f"{digits(number)} is below its minimum of {digits(self.minimum)}"
        if self.maximum is not None and number > self.maximum:
            return f"{digits(number)} is above its maximum of {digits(self.maximum)}"
        return None


@set_module("heliograph.apps.gateway")
@dataclass(frozen=True, slots=True)
class DeviceConfig:
    """The configuration of one device.

    See the gateway file reference for the remaining attributes.

    Attributes:
        transport: The parsed address.
        place: The schema's source: a file, a profile, `sunspec` or `package.module:Class`.
        spacing: Seconds of idle time before each request.
        content: The digest of the device file, if the schema comes from one.
        limits: The alarm limits, by mapping name.
        options: Additional keyword arguments for `AsyncDevice`.
        close_after: Idle seconds after which the connection is closed, or None to keep it open.
        shared: Whether any device on the same connection is served to Modbus clients.
        disabled: Why the device is not polled, if a mistake has turned it off. It then has no
            `writes`, `serve` or `limits`, and only gets the requests that end its stored leases.
        disabled_rules: Why each write rule that a mistake has removed from `writes` is off.
    """

    name: str
    address: str
    transport: Transport
    unit: int
    place: str
    schema: type[Schema]
    groups: tuple[Group, ...]
    attempts: int
    spacing: float
    tags: Mapping[str, str] = field(default_factory=dict, hash=False)
    content: str = ""
    limits: Mapping[str, AlarmLimits] = field(default_factory=dict, hash=False)
    silent_hours: tuple[Hours, ...] = ()
    options: Mapping[str, Any] = field(default_factory=dict, hash=False)
    connect_delay: float = 0.0
    close_after: float | None = None
    ignore: Mapping[str, Ignore] = field(default_factory=dict, hash=False)
    serve: tuple[Serve, ...] = ()
    writes: Mapping[str, WriteRule] = field(default_factory=dict, hash=False)
    shared: bool = False
    demotion: bool = True
    probes: bool = True
    disabled: str = field(default="", kw_only=True)
    disabled_rules: Mapping[str, str] = field(default_factory=dict, kw_only=True, compare=False)

    @property
    def rate(self) -> float:
        """The number of readings per second, assuming that every value changes in every poll."""
        return sum(len(group.names or self.schema.mappings) / group.every for group in self.groups)

    @property
    def sleeps(self) -> bool:
        """Whether the device is currently within its `silent_hours`."""
        return any(hours.now() for hours in self.silent_hours)

    def is_write_only(self, name: str) -> bool:
        """Return whether a mapping can't be read. SunSpec points, which are found later, can."""
        mapping = self.schema.mappings.get(name)
        return mapping is not None and not mapping.readable

    def polled_names(self) -> list[str]:
        """Return the names of the mappings that at least one group reads."""
        readable = [name for name, mapping in self.schema.mappings.items() if mapping.readable]
        return list(
            dict.fromkeys(name for group in self.groups for name in group.names or readable)
        )

    def same(self, other: DeviceConfig) -> bool:
        """Return whether polling can continue uninterrupted under the configuration `other`.

        Schemas are compared by `content`, because each load of a device file creates a new class.
        """
        return self == replace(other, schema=self.schema, serve=self.serve, writes=self.writes)


def differing_options(first: Transport, second: Transport) -> list[str]:
    """Return the settings in which two addresses of one connection conflict."""
    if type(first) is not type(second):
        return ["the scheme"]
    # The host and port may be different spellings of one endpoint, and timeouts are per device.
    return [
        option.name
        for option in fields(first)
        if option.name not in {"host", "port", "timeout"}
        and getattr(first, option.name) != getattr(second, option.name)
    ]


@set_module("heliograph.apps.gateway")
@dataclass(frozen=True, slots=True)
class Cluster:
    """The settings with which a gateway joins the others.

    See the gateway file reference for the remaining attributes.

    Attributes:
        tls: The paths of `certificate`, `ca_file` and optionally `key`, or None for no TLS.
        secret: The keys in `secret_file`, or None to use the environment variable.
    """

    name: str
    listen: str
    advertise: tuple[str, ...] = ()
    seeds: Mapping[str, str] = field(default_factory=dict)
    tls: Mapping[str, str] | None = None
    bind_names: bool = False
    state: Path | None = None
    takeover_delay: float = CLUSTER.defaults["takeover_delay"]
    startup_timeout: float = CLUSTER.defaults["startup_timeout"]
    secret: tuple[bytes, ...] | None = field(default=None, repr=False)
    allow: tuple[IPv4Network | IPv6Network, ...] = ()


@dataclass(frozen=True, slots=True)
class Otlp:
    """The OTLP export settings. None defers to the `OTEL_*` environment variables."""

    endpoint: str | None = None
    protocol: Any = None
    headers: Mapping[str, str] | None = None
    service_name: str | None = None
    metric_interval: float | None = None
    delay: float | None = None
    where: Where | None = field(default=None, compare=False)
    signals: tuple[str, ...] | None = None
    staleness_markers: bool | None = None
    quiet_spans: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Mqtt:
    """The MQTT settings. See the gateway file reference for the attributes."""

    host: str
    port: int
    encrypted: bool
    topic: str
    home_assistant: bool
    hours_file: Path
    """The state file of the hourly counter values for Home Assistant."""
    name_file: Path
    """The state file of the MQTT client ID."""
    url: str | None = None
    """Home Assistant's base URL."""
    token: str | None = field(default=None, repr=False)
    user: str | None = None
    password: str | None = field(default=None, repr=False, compare=False)
    ca_file: str | None = None
    certificate: str | None = None
    key: str | None = None
    writes: bool = False


@dataclass(frozen=True, slots=True)
class PageSettings:
    """The web page settings. See the gateway file reference for the attributes."""

    listen: str
    authenticated: bool
    token_file: Path
    """The state file of the page's token, which is unused if `authenticated` is set."""


_FILE_KEYS: Final = {
    "secret": "secret_file",
    "host": "broker",
    "port": "broker",
    "encrypted": "broker",
    "url": "home_assistant",
    "token": "home_assistant",
    "bind_names": "tls",
}
"""The file key for each attribute that is named differently."""

_RESTART_KEYS: Final = (
    "cluster",
    "otlp",
    "health",
    "prometheus",
    "alarm_file",
    "disk_buffer",
    "mqtt",
)
"""The top-level keys whose changes only take effect after a restart."""

# By default, a power failure may lose this many readings or this many seconds, whichever is less.
# Syncing more often would wear out an SD card, since each sync writes at least 4 KiB.
_MAX_UNSYNCED_READINGS: Final = 3000.0
_MAX_SYNC_INTERVAL_S: Final = 60.0


def default_sync_interval(devices: Iterable[DeviceConfig]) -> float:
    """Return the disk buffer's default sync interval in seconds, which shrinks as load grows."""
    rate = max(1.0, sum(device.rate for device in devices))
    return min(_MAX_SYNC_INTERVAL_S, max(1.0, _MAX_UNSYNCED_READINGS / rate))


@set_module("heliograph.apps.gateway")
@dataclass(frozen=True, slots=True)
class GatewayConfig:
    """The contents of a gateway file.

    See the gateway file reference for the attributes. Disabled features are None.
    """

    path: Path
    devices: Mapping[str, DeviceConfig]
    cluster: Cluster | None = None
    otlp: Otlp | None = None
    health: str | None = None
    prometheus: bool = False
    handlers: Handlers | None = None
    shutdown_timeout: float = GATEWAY.defaults["shutdown_timeout"]
    alarm_file: Path | None = None
    disk_buffer: DiskBuffer | None = None
    beam: Mapping[str, NodeConfig] = field(default_factory=dict)
    mqtt: Mqtt | None = None
    page: PageSettings | None = None
    specified_keys: frozenset[KeyPath] = field(
        default=frozenset(), kw_only=True, repr=False, compare=False
    )
    mistakes: Mapping[str, str] = field(default_factory=dict, kw_only=True)
    """What is turned off or can't work, and why, by key, such as `devices.pump.writes.speed`."""

    @property
    def name(self) -> str:
        """The gateway's name. Without a cluster, it is derived from the host name."""
        return self.cluster.name if self.cluster is not None else f"gateway@{os.uname().nodename}"

    @property
    def tags(self) -> tuple[str, ...]:
        """The names of the tags of all devices, sorted."""
        return tuple(sorted({tag for device in self.devices.values() for tag in device.tags}))

    def specifies(self, *path: str | int) -> bool:
        """Return whether the file sets a key, under its current or its former name."""
        return path in self.specified_keys

    def may_starve_watchdog(self, device: str, mapping: str) -> bool:
        """Return whether a rule skips unchanged values although the file doesn't say so."""
        config = self.devices[device]
        if not config.writes[mapping].skips_unchanged or config.is_write_only(mapping):
            return False
        return not self.specifies("devices", device, "writes", mapping, "repeats")

    def new_mistakes(self, new: GatewayConfig) -> list[str]:
        """Return the mistakes that `new` would introduce, for which a reload is rejected."""
        return [text for key, text in new.mistakes.items() if key not in self.mistakes]

    def limited(self, device: str, mapping: str, side: str) -> bool:
        """Return whether a device's mapping has an alarm limit on the given side."""
        device_config = self.devices.get(device)
        limits = None if device_config is None else device_config.limits.get(mapping)
        if limits is None:
            return False
        return (limits.above if side == "above" else limits.below) is not None

    def unapplied(self, new: GatewayConfig) -> list[str]:
        """Return the keys that differ in `new` and only take effect after a restart."""
        keys = []
        for section in _RESTART_KEYS:
            before = getattr(self, section)
            after = getattr(new, section)
            if before is None or type(before) is not type(after) or not is_dataclass(before):
                if before != after:
                    keys.append(section)
                continue
            keys += [
                f"{section}.{_FILE_KEYS.get(attribute.name, attribute.name)}"
                for attribute in fields(before)
                if attribute.compare
                and getattr(before, attribute.name) != getattr(after, attribute.name)
            ]
        if self.disk_buffer is not None and new.disk_buffer is not None:
            defaults = [default_sync_interval(config.devices.values()) for config in (self, new)]
            # The default varies with the devices.
            if [self.disk_buffer.sync, new.disk_buffer.sync] == defaults:
                keys = [key for key in keys if key != "disk_buffer.sync"]
        return list(dict.fromkeys(keys))
