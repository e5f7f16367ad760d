# SPDX-License-Identifier: Apache-2.0
"""Loads and validates a gateway file and the device files that it references."""

from __future__ import annotations

import hashlib
import importlib
import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from heliograph import Telemetry
from heliograph._util.files.problems import (
    FileProblems,
    StopReadingError,
    Where,
    did_you_mean,
    shorten,
)
from heliograph._util.files.reading_and_writing import decoded
from heliograph._util.files.scalar_shapes import ValidatedMapping, ValidatedValue
from heliograph._util.files.shapes import check_file
from heliograph._util.hosts import is_host, is_loopback, split_address
from heliograph._util.import_errors import Extra, manual_hint
from heliograph._util.scalars import digits
from heliograph.apps._beam import read_nodes
from heliograph.apps.gateway._config.alarm_limits import (
    AlarmLimits,
    is_non_numeric,
    labels,
    read_limits,
)
from heliograph.apps.gateway._config.gateway_config import (
    Cluster,
    DeviceConfig,
    GatewayConfig,
    Group,
    KeyPath,
    Mqtt,
    Otlp,
    PageSettings,
    Serve,
    WriteRule,
    default_sync_interval,
)
from heliograph.apps.gateway._config.mistakes import disable_mistakes
from heliograph.apps.gateway._config.settings import DISK_BUFFER, GATEWAY, GROUP
from heliograph.apps.gateway._config.value_shapes import Hours
from heliograph.apps.gateway._config.written_values import validate_written_value
from heliograph.apps.gateway._exception_codes import RefusedError
from heliograph.apps.gateway._meter_registers import meter
from heliograph.apps.gateway._state_files import state_file_path
from heliograph.catalog._handlers_file import HANDLERS, Handlers, plan_handlers
from heliograph.catalog.errors import ConfigError
from heliograph.modboss import ModbossError, Schema, SchemaError, transport_from_url
from heliograph.modboss._schemas.likely_mistakes import tolerate_ambiguities
from heliograph.modboss._transports import unit_problem
from heliograph.modboss.profiles import named_schema
from heliograph.store import DiskBuffer
lazy from heliograph.modboss import Ignore
lazy from heliograph.partisan._cluster_secret import ENVIRONMENT_VARIABLE, load_keyring
lazy from heliograph.partisan._listen_policy import check_listen_address


def load(path: str | os.PathLike[str]) -> GatewayConfig:
    """Load a gateway file and the device files that it references.

    Parts that would write, serve or export wrong values are turned off, and listed in `mistakes`.

    Raises:
        ConfigError: The configuration is invalid. The exception lists every error with its line.
        ImportError: PyYAML is not installed.
    """
    faults = FileProblems()
    config: GatewayConfig | None = None
    with suppress(StopReadingError):
        top = check_file(path, GATEWAY, faults, "gateway")
        if top is not None:
            variables = list(_find_placeholders(top, top.where))
            for variable, where in variables:
                fix = "write the value itself, or substitute it before the gateway loads the file"
                faults.add(f"{variable}: environment variables are not expanded", where, fix)
            if not variables:  # otherwise they would also be reported as invalid addresses
                config = _ConfigBuilder(Path(path), faults).config(top)
    if faults or config is None:
        raise ConfigError(faults)
    return disable_mistakes(config)


def _find_specified_keys(value: object, path: KeyPath = ()) -> Iterator[KeyPath]:
    """Yield the path of every key and list item in the file, without the filled-in defaults."""
    if isinstance(value, tuple):
        children = dict[str | int, ValidatedValue](enumerate(value))
    elif isinstance(value, ValidatedMapping):
        # A default has no location in the file, so it shares that of its mapping.
        children = {
            key: member for key, member in value.members.items() if member.where != value.where
        }
    else:
        return
    for key, child in children.items():
        yield (*path, key)
        yield from _find_specified_keys(child.value, (*path, key))


_PLACEHOLDER: Final = re.compile(r"\$\{\w+\}")


def _find_placeholders(value: Any, where: Where) -> Iterator[tuple[str, Where]]:
    """Find placeholders such as `${METER}`, which would otherwise be taken literally."""
    if isinstance(value, ValidatedValue):
        where = value.where
        value = value.value
    if isinstance(value, str) and (variable := _PLACEHOLDER.search(value)):
        yield variable[0], where
    if isinstance(value, ValidatedMapping):
        value = value.members
    if isinstance(value, Mapping):
        value = list(value.values())
    if isinstance(value, list | tuple):
        for item in value:
            yield from _find_placeholders(item, where)


class _ConfigBuilder:
    """Builds the configuration from a file that has passed structural validation."""

    def __init__(self, path: Path, faults: FileProblems) -> None:
        self._path = path
        self._faults = faults
        self._schemas: dict[str, type[Schema] | None] = {}
        self._served: dict[str, dict[int | None, str]] = {}

    def config(self, top: ValidatedMapping) -> GatewayConfig:
        devices = {
            name: device
            for name, validated in top.entry("devices").members.items()
            if validated.value is not None
            and (device := self._device(name, validated.value)) is not None
        }
        shared = {
            device.transport.place
            for device in devices.values()
            if any(serve.meter is None for serve in device.serve)
        }
        for name, device in devices.items():
            if device.transport.place in shared:
                devices[name] = replace(device, shared=True)
        return GatewayConfig(
            path=self._path,
            devices=devices,
            beam=read_nodes(top.entry("beam"), self._path.parent),
            cluster=self._cluster(top.entry("cluster")) if "cluster" in top else None,
            otlp=_otlp(top.entry("otlp")) if "otlp" in top else None,
            health=self._address(top.members.get("health")),
            page=self._page(top.members.get("page")),
            prometheus=self._prometheus(top),
            handlers=self._handlers(top),
            disk_buffer=self._disk_buffer(top, default_sync_interval(devices.values())),
            mqtt=self._mqtt(top.entry("mqtt")) if "mqtt" in top else None,
            shutdown_timeout=top.get("shutdown_timeout"),
            alarm_file=state_file_path(
                self._path.parent, top.get("alarm_file", f"{self._path.stem}.alarms")
            ),
            specified_keys=frozenset(_find_specified_keys(top)),
        )

    def _file(self, name: str) -> Path:
        return self._path.parent / name

    # -- Devices ----------------------------------------------------------------------------------

    def _device(self, name: str, entry: ValidatedMapping) -> DeviceConfig | None:
        transport = None
        if address := entry.get("address"):  # otherwise the error has already been reported
            with self._faults_at(entry.where_of("address")):
                transport = transport_from_url(address)
        source = entry.get("schema")
        if transport is None or source is None or entry.invalid_keys:
            return None
        schema = self._schema(source, entry.where_of("schema"))
        if schema is None:
            return None
        defaults = schema.schema_settings.connection
        transport = transport_from_url(address, defaults.port)
        timeout = transport.timeout
        if not re.search(r"[?&]timeout=[^&]", address) and defaults.timeout is not None:
            timeout = defaults.timeout
        groups = tuple(
            self._group(group, validated.value, schema)
            for group, validated in entry.entry("groups").members.items()
            if validated.value is not None
        )
        file = self._file(source)
        device = DeviceConfig(
            name=name,
            address=entry.get("address"),
            transport=transport,
            unit=entry.get("unit", 1 if defaults.unit is None else defaults.unit),
            place=source,
            schema=schema,
            groups=groups or (Group("default", None, GROUP.defaults["every"]),),
            tags=self._tags(entry.entry("tags")),
            content=hashlib.blake2b(file.read_bytes()).hexdigest() if file.is_file() else "",
            attempts=entry.get("attempts"),
            spacing=entry.get("spacing", defaults.spacing or 0.0),
            limits=self._limits(schema, entry),
            ignore=self._ignore(schema, entry.entry("ignore")),
            silent_hours=tuple(
                Hours.parse(hours) for hours in _string_tuple(entry, "silent_hours")
            ),
            options={
                "timeout": entry.get("timeout", timeout),
                "single_writes": entry.get("single_writes"),
                "on_refusal": entry.get("on_refusal"),
            },
            connect_delay=entry.get("connect_delay", defaults.connect_delay or 0.0),
            close_after=entry.get("close_after", defaults.close_after),
            demotion=entry.get("demotion"),
            probes=entry.get("probes"),
        )
        device = replace(device, writes=self._writes(schema, entry.entry("writes")))
        serve = tuple(self._serve(device, validated.value) for validated in entry.items("serve"))
        if problem := unit_problem(transport, device.unit):
            self._faults.add(problem, entry.where_of("unit"))
        return replace(device, serve=serve)

    def _serve(self, device: DeviceConfig, entry: ValidatedMapping) -> Serve:
        listen = self._address(entry.members.get("listen")) or ""
        serve = Serve(
            listen,
            entry.get("cache_ttl"),
            tuple(validated.value for validated in entry.items("allow")),
            tuple(validated.value for validated in entry.items("writes")),
            entry.get("as"),
        )
        if serve.meter is not None:
            self._check_meter(device, serve, entry.where_of("as"))
        for validated in entry.items("writes"):
            if validated.value not in device.writes:
                text = f"{validated.value} has no rule in `writes` of {device.name}"
                self._faults.add(text, validated.where, "add one there, with its limits")
        if listen and not serve.allow and not is_loopback(split_address(listen)[0]):
            text = f"every host that reaches {listen} could use {device.name}"
            fix = "add `allow` with the clients' networks, such as [192.168.1.0/24]"
            self._faults.add(text, entry.where_of("listen"), fix)
        served = self._served.setdefault(listen, {})
        # An emulated meter, which is listed under None, responds to every unit ID.
        if served and (serve.meter is not None or None in served or device.unit in served):
            other = served.get(device.unit) or next(iter(served.values()))
            text = f"{listen} already serves {other}, at unit {device.unit}"
            self._faults.add(text, entry.where_of("listen"), "choose another port")
        served[None if serve.meter is not None else device.unit] = device.name
        return serve

    def _check_meter(self, device: DeviceConfig, serve: Serve, where: Where) -> None:
        """Check that a device can emulate the requested meter."""
        emulated = meter(serve.meter or "", device.name)
        if serve.writes:
            self._faults.add("an emulated meter is read-only", where, "remove `writes` here")
        if required := emulated.missing_values(device.polled_names()).required:
            text = f"{device.name} lacks values that {serve.meter} requires: {', '.join(required)}"
            self._faults.add(text, where, "read these, or choose another meter")
        for group in device.groups:
            names = group.names or device.schema.mappings
            if group.every >= serve.cache_ttl and emulated.uses(names):
                text = f"{group.name} is read every {group.every:g} s; its values would be too old"
                fix = "read the meter's values only in faster groups, or increase `cache_ttl`"
                self._faults.add(text, where, fix)

    def _tags(self, entry: ValidatedMapping) -> dict[str, str]:
        tags = {}
        for name, validated in entry.members.items():
            if name.startswith(_RESERVED_TAG_PREFIXES):
                fix = "use a different prefix"
                self._faults.add(f"tag {name!r} has a reserved prefix", validated.where, fix)
            elif validated.value is not None:
                tags[name] = validated.value
        return tags

    def _group(self, name: str, entry: ValidatedMapping, schema: type[Schema]) -> Group:
        group = Group(**{"name": name, "names": None, **entry.plain()})
        names = group.names
        readable = _readable_names(schema)
        for validated in entry.items("names"):
            self._check_name(validated.value, readable, validated.where, schema)
        for band, validated in entry.entry("dead_bands").members.items():
            self._check_name(band, readable, validated.where, schema)
            # A misspelled entry in `names` is reported separately, and may be meant as this name.
            if names is not None and band not in names and {band, *names} <= {*readable}:
                message = f"{band!r} has a dead band, but is not in this group's `names`"
                self._faults.add(
                    message, validated.where, "add it to names, or remove the dead band"
                )
        return group

    def _limits(self, schema: type[Schema], entry: ValidatedMapping) -> dict[str, AlarmLimits]:
        readable = _readable_names(schema)
        for name, validated in entry.entry("alarms").members.items():
            self._check_name(name, readable, validated.where, schema)
        return read_limits(schema, entry, self._faults)

    def _ignore(self, schema: type[Schema], entry: ValidatedMapping) -> dict[str, Ignore]:
        """Return the filters for impossible values that the gateway file overrides."""
        filters = {}
        readable = _readable_names(schema)
        for name, validated in entry.members.items():
            self._check_name(name, readable, validated.where, schema)
            if name not in readable or validated.value is None:
                continue
            mapping = schema.mappings[name]
            if labels(mapping) or is_non_numeric(mapping):
                text = f"{name} is not numeric, so `ignore` does not apply to it"
                self._faults.add(text, validated.where, "remove it here")
            ignore = replace(mapping.ignore, **validated.value.plain())
            filters[name] = ignore
            if (
                ignore.below is not None
                and ignore.above is not None
                and ignore.below >= ignore.above
            ):
                text = (
                    f"{name}: no value is between {digits(ignore.below)} and {digits(ignore.above)}"
                )
                self._faults.add(text, validated.where, "swap the limits")
        return filters

    def _writes(self, schema: type[Schema], entry: ValidatedMapping) -> dict[str, WriteRule]:
        rules = {}
        is_discovered = schema.schema_name == "sunspec"  # its mappings are discovered later
        names = {mapping.name for mapping in schema.mappings.values() if mapping.writable}
        for name, validated in entry.members.items():
            if validated.value is None:
                continue
            raw_values = validated.value.plain()
            rule = WriteRule(lease=raw_values.pop("for", None), **raw_values)
            rules[name] = rule
            for target in (name, rule.timer):
                if target is not None and target not in names and not is_discovered:
                    text = f"{schema.schema_name} has no {target!r} that can be written"
                    fix = did_you_mean(target, names, "correct the name, or its mode")
                    self._faults.add(text, validated.where, fix)
            if (
                rule.minimum is not None
                and rule.maximum is not None
                and rule.minimum > rule.maximum
            ):
                text = (
                    f"{name}: no value is between {digits(rule.minimum)} and {digits(rule.maximum)}"
                )
                self._faults.add(text, validated.where, "swap the limits")
            if (rule.safe is None) != (rule.lease is None):
                missing_key = "safe" if rule.safe is None else "for"
                text = f"{name}: `for` and `safe` must be used together"
                self._faults.add(text, validated.where, f"add {missing_key}")
            elif rule.timer is not None and rule.lease is None:
                text = f"{name}: `timer` requires a duration in `for`"
                self._faults.add(text, validated.where, "add `for` and `safe`")
            elif rule.safe is not None and (reason := rule.forbids(rule.safe)) is not None:
                fix = "change `safe` or the limit"
                self._faults.add(f"{name}: {reason}", validated.value.where_of("safe"), fix)
            elif rule.safe is not None and name in names and not is_discovered:
                with self._faults_at(validated.value.where_of("safe")):
                    written = rule.safe if isinstance(rule.safe, str) else None
                    safe = validate_written_value(schema, name, rule.safe, rule, written)
                    rules[name] = replace(rule, safe=safe)
        return rules

    def _check_name(self, name: str, names: Any, where: Where, schema: type[Schema]) -> None:
        if name not in names:
            fix = did_you_mean(name, names, f"available: {', '.join(list(names)[:8])}")
            self._faults.add(f"{schema.schema_name} has no readable mapping {name!r}", where, fix)

    def _schema(self, source: str, where: Where) -> type[Schema] | None:
        if source in self._schemas:
            return self._schemas[source]
        self._schemas[source] = None
        with self._faults_at(where), tolerate_ambiguities():
            self._schemas[source] = self._load(source)
        return self._schemas[source]

    def _load(self, source: str) -> type[Schema]:
        if not self._file(source).is_file() and (profile := named_schema(source)) is not None:
            return profile
        module, colon, name = source.partition(":")
        if not colon or self._file(source).exists():
            return Schema.from_file(self._file(source))
        self._extend_sys_path()
        target: Any = self._import_module(module)
        for part in name.split("."):
            target = getattr(target, part)
        if not (isinstance(target, type) and issubclass(target, Schema)):
            raise TypeError(f"{source} is not a schema; derive it from heliograph.modboss.Schema")
        return target

    def _import_module(self, module: str) -> Any:
        try:
            return importlib.import_module(module)
        except ModuleNotFoundError:
            raise
        except Exception as error:  # a user's module can raise anything
            reason = f"{type(error).__name__}: {shorten(str(error), 200)}"
            raise ImportError(f"importing {module!r} failed: {reason}; fix that module") from error

    def _extend_sys_path(self) -> None:
        """Add the gateway file's directory to `sys.path`."""
        directory = str(self._path.parent.absolute())
        if directory not in sys.path:
            sys.path.insert(0, directory)

    def _faults_at(self, where: Where) -> _ErrorsAt:
        return _ErrorsAt(self._faults, where)

    # -- Other sections ---------------------------------------------------------------------------

    def _handlers(self, top: ValidatedMapping) -> Handlers | None:
        configured = top.get("handlers")
        if not configured:
            return None
        self._extend_sys_path()
        section = top
        directory = self._path.parent
        if isinstance(configured, str):
            path = self._file(configured)
            handlers_file = check_file(path, HANDLERS, self._faults)
            if handlers_file is None:
                return None
            section = handlers_file
            directory = path.parent
        planned = plan_handlers(section, directory, self._faults)
        if not self._faults and not planned.lacking:
            # Only attaching reveals whether a handler is rejected, so try a temporary dispatcher.
            try:
                planned.attach(Telemetry()).close()
            except ConfigError as error:
                self._faults.extend(error.faults)
        return planned

    def _cluster(self, entry: ValidatedMapping) -> Cluster:
        tls = None
        bind_names = False
        if "tls" in entry:
            tls_entry = entry.entry("tls")
            tls = {
                name: str(self._file(tls_entry.get(name)))
                for name in ("certificate", "key", "ca_file")
                if name in tls_entry.members
            }
            bind_names = tls_entry.get("bind_names")
        state = entry.get("state")
        self._check_cluster_access(entry)
        return Cluster(
            name=entry.get("name", ""),
            listen=self._address(entry.members.get("listen")) or "127.0.0.1:0",
            advertise=tuple(
                address
                for validated in entry.items("advertise")
                if (address := self._address(validated, min_port=1)) is not None
            ),
            seeds={
                name: address
                for name, validated in entry.entry("seeds").members.items()
                if (address := self._address(validated, min_port=1)) is not None
            },
            tls=tls,
            bind_names=bind_names,
            state=None if state is None else state_file_path(self._path.parent, state),
            takeover_delay=entry.get("takeover_delay"),
            startup_timeout=entry.get("startup_timeout"),
            secret=self._cluster_secret(entry),
            allow=tuple(validated.value for validated in entry.items("allow")),
        )

    def _check_cluster_access(self, entry: ValidatedMapping) -> None:
        """Apply the node's rule without resolving names, since this may be another machine."""
        listen = entry.get("listen", "")
        if listen and is_host(split_address(listen)[0]):  # otherwise, an error is already reported
            with self._faults_at(entry.where_of("listen")):
                check_listen_address(
                    listen,
                    has_secret="secret_file" in entry or ENVIRONMENT_VARIABLE in os.environ,
                    has_tls="tls" in entry,
                    has_networks="allow" in entry,
                    secret_option="`secret_file`",  # noqa: S106 - a key's name
                    networks_option="`allow`",
                )

    def _cluster_secret(self, entry: ValidatedMapping) -> tuple[bytes, ...] | None:
        """Read the keys in `secret_file`, and validate them or else the environment variable."""
        keys = None
        with self._faults_at(entry.where_of("secret_file")):
            if name := entry.get("secret_file"):
                lines = self._file(name).read_bytes().splitlines()
                keys = tuple(key for line in lines if (key := line.strip()))
            load_keyring(keys, "secret_file")
        return keys

    def _disk_buffer(self, top: ValidatedMapping, sync: float) -> DiskBuffer | None:
        """Return the disk buffer settings. `sync` is the default sync interval, in seconds."""
        configured = top.get("disk_buffer")
        if configured is False:
            return None
        options = DISK_BUFFER.defaults if configured is True else configured.plain()
        directory = state_file_path(
            self._path.parent, options.pop("directory", f"{self._path.stem}.kept")
        )
        if "journal" in options:
            options["journal"] = self._file(options["journal"]).absolute()
        with self._faults_at(top.where_of("disk_buffer")):
            return DiskBuffer(directory.absolute(), **{"sync": sync, **options})
        return None

    def _mqtt(self, entry: ValidatedMapping) -> Mqtt | None:
        # The gateway's page shows the errors of a rejected reload.
        with self._faults_at(entry.where), Extra("mqtt", "the section `mqtt`", manual_hint):
            importlib.import_module("paho.mqtt.client")
        scheme, _, address = entry.get("broker", "").partition("://")
        if not address:
            return None  # the error has already been reported
        encrypted = scheme == "mqtts"
        host, port = self._check_address(
            address, entry.where_of("broker"), min_port=1, default_port=8883 if encrypted else 1883
        )
        files = {
            key: str(self._file(entry.get(key)))
            for key in ("ca_file", "certificate", "key")
            if key in entry.members
        }
        for key, path in files.items():
            if not encrypted:
                self._faults.add("TLS files require mqtts://", entry.where_of(key), "remove it")
            elif not os.path.isfile(path):  # noqa: PTH113 - `Path.is_file` can raise
                fix = "correct the path, or the permissions of its directory"
                self._faults.add(f"file not found: {path}", entry.where_of(key), fix)
        home_assistant: ValidatedMapping | bool = entry.get("home_assistant")
        backfill = home_assistant if isinstance(home_assistant, ValidatedMapping) else None
        return Mqtt(
            host=host,
            port=port,
            encrypted=encrypted,
            topic=entry.get("topic"),
            home_assistant=home_assistant is not False,
            hours_file=state_file_path(self._path.parent, f"{self._path.stem}.hours"),
            name_file=state_file_path(self._path.parent, f"{self._path.stem}.name"),
            url=None if backfill is None else backfill.get("url"),
            token=None if backfill is None else self._secret(backfill, "token_file"),
            writes=entry.get("writes"),
            user=entry.get("user"),
            password=self._secret(entry, "password_file"),
            **files,
        )

    def _secret(self, entry: ValidatedMapping, key: str) -> str | None:
        """Read a secret from the file that `key` refers to."""
        if key in entry.members:  # a misspelled or invalid key has already been reported
            with self._faults_at(entry.where_of(key)):
                return decoded(self._file(entry.get(key)).read_bytes()).strip("\r\n")
        return None

    def _page(self, validated: ValidatedValue | None) -> PageSettings | None:
        entry = (
            validated.value
            if validated is not None and isinstance(validated.value, ValidatedMapping)
            else None
        )
        listen = self._address(validated if entry is None else entry.members.get("listen"))
        if listen is None:
            return None
        authenticated = entry is not None and entry.get("authenticated")
        token_file = state_file_path(self._path.parent, f"{self._path.stem}.page")
        return PageSettings(listen, authenticated, token_file)

    def _prometheus(self, top: ValidatedMapping) -> bool:
        enabled: bool = top.get("prometheus")
        if enabled and "health" not in top:
            where = top.where_of("prometheus")
            text = "`prometheus` requires `health`, because the health server serves /metrics"
            self._faults.add(text, where, "add health")
        return enabled

    def _address(self, validated: ValidatedValue | None, min_port: int = 0) -> str | None:
        if validated is None or validated.value is None:
            return None
        text: str = validated.value
        self._check_address(text, validated.where, min_port)
        return text

    def _check_address(
        self, text: str, where: Where, min_port: int, default_port: int | None = None
    ) -> tuple[str, int]:
        """Split an address, and report an invalid host or port."""
        host, port = split_address(text, default_port)
        if text.startswith(f"[{host}]") and ":" not in host:
            host = f"[{host}]"  # invalid, because only an IPv6 address may be in brackets
        if not is_host(host):
            fix = "use an IP address or a host name, such as 127.0.0.1, or 0.0.0.0 for all"
            self._faults.add(f"invalid host {host}", where, fix)
        if not min_port <= port <= _MAX_PORT:
            fix = f"use a port from {min_port} to {_MAX_PORT}"
            self._faults.add(f"invalid port {port}", where, fix)
        return host, port


_MAX_PORT: Final = 0xFFFF

# The prefixes of attributes that the gateway or the exporter adds to device values.
_RESERVED_TAG_PREFIXES: Final = ("gateway.", "otel.")

_LOAD_ERRORS = (
    ModbossError,
    RefusedError,
    ValueError,
    TypeError,
    ImportError,
    AttributeError,
    OSError,
    LookupError,
)


class _ErrorsAt:
    """A context manager that records expected loading errors as faults at a file location."""

    def __init__(self, faults: FileProblems, where: Where) -> None:
        self._faults = faults
        self._where = where

    def __enter__(self) -> None:
        return None

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: object
    ) -> bool:
        if isinstance(error, SchemaError):
            for fault in error.faults:
                self._faults.add(str(fault), self._where)
            return True
        if isinstance(error, _LOAD_ERRORS):
            self._faults.add(str(error), self._where)
            return True
        return False


def _readable_names(schema: type[Schema]) -> list[str]:
    return [mapping.name for mapping in schema.mappings.values() if mapping.readable]


def _string_tuple(entry: ValidatedMapping, key: str) -> tuple[str, ...]:
    """Return the value of a key that accepts a string or a list of strings, as a tuple."""
    configured = entry.get(key, ())
    if isinstance(configured, str):
        return (configured,)
    return tuple(validated.value for validated in configured)


def _otlp(entry: ValidatedMapping) -> Otlp:
    # An empty value defers to the environment, but `false` overrides it.
    options: dict[str, Any] = {
        key: value for key, value in entry.plain().items() if value or value is False
    }
    return Otlp(**options, where=entry.where)
