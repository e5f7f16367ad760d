# SPDX-License-Identifier: Apache-2.0
"""Reads OpenTelemetry's declarative configuration file (`OTEL_CONFIG_FILE`).

`configure` is driven by the standard environment variables, so each setting in the file is
translated to the equivalent variable. Settings that have none are logged and ignored.

The format is version 1.0 of https://github.com/open-telemetry/opentelemetry-configuration.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from importlib.metadata import entry_points
from typing import Any, Final
from urllib.parse import quote, unquote

from heliograph._util.files.problems import FileProblems
from heliograph._util.files.yaml_tree import Items, Node, Scalar, Table, read

_VARIABLES_BY_PATH: Final = {
    "disabled": "OTEL_SDK_DISABLED",
    "attribute_limits.attribute_count_limit": "OTEL_ATTRIBUTE_COUNT_LIMIT",
    "attribute_limits.attribute_value_length_limit": "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT",
    "tracer_provider.limits.attribute_count_limit": "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT",
    "tracer_provider.limits.attribute_value_length_limit": "OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT",
    "tracer_provider.limits.event_count_limit": "OTEL_SPAN_EVENT_COUNT_LIMIT",
    "tracer_provider.limits.link_count_limit": "OTEL_SPAN_LINK_COUNT_LIMIT",
    "tracer_provider.limits.event_attribute_count_limit": "OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT",
    "tracer_provider.limits.link_attribute_count_limit": "OTEL_LINK_ATTRIBUTE_COUNT_LIMIT",
    "logger_provider.limits.attribute_count_limit": "OTEL_LOGRECORD_ATTRIBUTE_COUNT_LIMIT",
    "logger_provider.limits.attribute_value_length_limit": (
        "OTEL_LOGRECORD_ATTRIBUTE_VALUE_LENGTH_LIMIT"
    ),
    "meter_provider.exemplar_filter": "OTEL_METRICS_EXEMPLAR_FILTER",
}
# For each signal, the path of its processors or readers and the prefix of their variables.
_SIGNALS: Final = {
    "TRACES": ("tracer_provider.processors", "OTEL_BSP_"),
    "METRICS": ("meter_provider.readers", "OTEL_METRIC_EXPORT_"),
    "LOGS": ("logger_provider.processors", "OTEL_BLRP_"),
}
_PROCESSOR_VARIABLES: Final = {
    "schedule_delay": "SCHEDULE_DELAY",
    "max_queue_size": "MAX_QUEUE_SIZE",
    "max_export_batch_size": "MAX_EXPORT_BATCH_SIZE",
    "interval": "INTERVAL",
}
_EXPORTER_VARIABLES: Final = {
    "endpoint": "ENDPOINT",
    "compression": "COMPRESSION",
    "timeout": "TIMEOUT",
    "tls.ca_file": "CERTIFICATE",
    "tls.key_file": "CLIENT_KEY",
    "tls.cert_file": "CLIENT_CERTIFICATE",
    "tls.insecure": "INSECURE",
    "temporality_preference": "TEMPORALITY_PREFERENCE",
    "default_histogram_aggregation": "DEFAULT_HISTOGRAM_AGGREGATION",
}
_PROTOCOLS: Final = {"otlp_http": "http/protobuf", "otlp_grpc": "grpc"}
_SAMPLERS: Final = {
    "always_on": "always_on",
    "always_off": "always_off",
    "trace_id_ratio_based": "traceidratio",
}
# These settings of a parent-based sampler only restate its defaults.
_PARENT_BASED_DEFAULTS: Final = {
    f"tracer_provider.sampler.parent_based.{parent}.{sampler}"
    for parent, sampler in (
        ("remote_parent_sampled", "always_on"),
        ("remote_parent_not_sampled", "always_off"),
        ("local_parent_sampled", "always_on"),
        ("local_parent_not_sampled", "always_off"),
    )
}
# Settings that take effect even without a value, such as `console:`.
_VALUELESS_SETTING: Final = re.compile(r"\.(?:exporter|sampler|processors|readers|detectors)\.")
_DETECTOR: Final = re.compile(r"resource\.detection(?:/development)?\.detectors\.\d+\.(\w+)$")
# The SDK's local detectors, plus `service`, which reads `OTEL_SERVICE_NAME`. Others are
# excluded because they may query a network service, such as a cloud's metadata server.
_SUPPORTED_DETECTORS: Final = ("host", "process", "service")
# An escaped dollar sign, a reference with an optional default, or an invalid reference.
_REFERENCE: Final = re.compile(
    r"\$\$|\$\{(?:env:)?([A-Za-z_]\w*)(?::-([^}]*))?\}|(?P<invalid>\$\{[^}]+\})", re.ASCII
)
_TYPES: Final[Mapping[str, Callable[[str], Any]]] = {
    "int": int,
    "double": float,
    "bool": lambda text: text.lower() not in {"false", "0", "no", "off"},
}


@dataclass
class FileSettings:
    """The contents of a configuration file.

    Attributes:
        variables: The equivalent OpenTelemetry environment variables.
        places: The source location of each variable's value, such as `otel.yaml:12`.
        resource: The resource attributes.
        unknown: The paths of the settings that `configure` does not support.
        problem: Why the file can't be used, or an empty string if it can.
        fix: How to fix the problem.
    """

    variables: dict[str, str] = field(default_factory=dict)
    places: dict[str, str] = field(default_factory=dict)
    resource: dict[str, Any] = field(default_factory=dict)
    unknown: list[str] = field(default_factory=list)
    problem: str = ""
    fix: str = ""


def read_configuration(file: str, environment: Mapping[str, str]) -> FileSettings:
    """Read a configuration file, resolving references such as `${API_KEY}` from `environment`."""
    problems = FileProblems()
    tree = read(file, problems, "otel", merge_keys=True)
    if tree is None or problems:
        first = problems[0]
        return FileSettings(problem=f"{first.where}: {first.message}", fix=first.fix)
    leaves = dict(_leaves(tree))
    for path, leaf in leaves.items():
        if any(reference["invalid"] for reference in _REFERENCE.finditer(leaf.text)):
            # The message omits the value, because it may contain a secret.
            return FileSettings(
                problem=f"{file}:{leaf.line}: invalid environment variable reference in {path}",
                fix="write ${NAME} or ${NAME:-default}, or $$ for a literal dollar sign",
            )
    return _SettingsReader(file, leaves, environment).settings()


def _members(table: Table) -> dict[str, Node]:
    """Return a mapping's members, including those that it inherits with YAML's merge key."""
    members = {key: member.node for key, member in table.members.items()}
    merged = members.get("<<")
    sources = merged.nodes if isinstance(merged, Items) else [merged]
    tables = [source for source in sources if isinstance(source, Table)]
    if len(tables) == len(sources):  # otherwise, `<<` is reported as an unsupported setting
        del members["<<"]
        for source in tables:  # the mapping's own keys take precedence, followed by earlier sources
            members = _members(source) | members
    return members


def _leaves(node: Node, path: str = "") -> Iterator[tuple[str, Scalar]]:
    """Yield each leaf with its dotted path. An empty mapping, as in `always_on: {}`, is null."""
    children: list[tuple[object, Node]] = []
    if isinstance(node, Table):
        children = list(_members(node).items())
    elif isinstance(node, Items):
        children = list(enumerate(node.nodes))
    if not children:
        yield path, node if isinstance(node, Scalar) else Scalar(None, "", node.line, node.column)
    for key, child in children:
        yield from _leaves(child, f"{path}.{key}" if path else str(key))


class _SettingsReader:
    def __init__(
        self, file: str, leaves: dict[str, Scalar], environment: Mapping[str, str]
    ) -> None:
        self._file = file
        self._unread = leaves
        self._environment = environment
        self._result = FileSettings()

    def settings(self) -> FileSettings:
        version = self._consume("file_format")
        if not version.startswith("1."):
            problem = f"unsupported file_format {version!r}: expected 1.x"
            return FileSettings(problem=problem, fix="convert the file to that format")
        for path, variable in _VARIABLES_BY_PATH.items():
            self._translate(variable, path)
        for signal in _SIGNALS:
            self._read_export(signal)
        self._read_sampler()
        self._read_propagators()
        self._read_resource()
        self._result.unknown += [
            path
            for path in list(self._unread)
            if self._consume(path)
            or _VALUELESS_SETTING.search(path)  # skips references to unset variables
        ]
        return self._result

    def _consume(self, path: str) -> str:
        """Consume a setting and return it with references expanded, or "" if it is absent."""
        leaf = self._unread.pop(path, None)
        if leaf is None or leaf.value is None:
            return ""
        if isinstance(leaf.value, bool):
            return str(leaf.value).lower()
        return _REFERENCE.sub(self._expand_reference, leaf.text)

    def _expand_reference(self, reference: re.Match[str]) -> str:
        if reference[0] == "$$":
            return "$"
        return self._environment.get(reference[1]) or reference[2] or ""

    def _translate(self, variable: str, path: str) -> None:
        line = self._unread[path].line if path in self._unread else 0
        if value := self._consume(path):
            self._result.variables[variable] = value
            self._result.places[variable] = f"{self._file}:{line}"

    def _set_variable(self, variable: str, value: str) -> None:
        if value:
            self._result.variables[variable] = value

    def _read_export(self, signal: str) -> None:
        """Read the first of a signal's processors or readers that has an OTLP exporter."""
        section, prefix = _SIGNALS[signal]
        kinds = "|".join(_PROTOCOLS)
        pattern = re.compile(rf"({re.escape(section)}\.\d+\.\w+)\.exporter\.({kinds})(?:\.|$)")
        match = next(filter(None, map(pattern.match, self._unread)), None)
        if match is None:
            self._result.variables[f"OTEL_{signal}_EXPORTER"] = "none"
            return
        processor, exporter = match[1], f"{match[1]}.exporter.{match[2]}"
        if exporter in self._unread and self._unread[exporter].value is None:
            del self._unread[exporter]  # an exporter without settings uses the defaults
        name = f"OTEL_EXPORTER_OTLP_{signal}_"
        self._result.variables[f"{name}PROTOCOL"] = _PROTOCOLS[match[2]]
        for key, variable in _EXPORTER_VARIABLES.items():
            self._translate(f"{name}{variable}", f"{exporter}.{key}")
        if self._result.variables.get(f"{name}TEMPORALITY_PREFERENCE") == "low_memory":
            self._result.variables[f"{name}TEMPORALITY_PREFERENCE"] = "lowmemory"
        headers = [self._consume(f"{exporter}.headers_list"), *self._pairs(f"{exporter}.headers")]
        self._set_variable(f"{name}HEADERS", ",".join(filter(None, headers)))
        for key, variable in _PROCESSOR_VARIABLES.items():
            self._translate(f"{prefix}{variable}", f"{processor}.{key}")
        for key in ("export_timeout", "timeout"):  # each request has its own timeout instead
            self._unread.pop(f"{processor}.{key}", None)
        if self._unread.get(f"{exporter}.encoding", Scalar("", "", 0, 0)).value == "protobuf":
            del self._unread[f"{exporter}.encoding"]

    def _pairs(self, path: str) -> Iterator[str]:
        """Yield a list's entries as percent-encoded `name=value` pairs."""
        number = 0
        while name := self._consume(f"{path}.{number}.name"):
            if value := self._consume(f"{path}.{number}.value"):
                yield f"{quote(name)}={quote(value)}"
            number += 1

    def _read_sampler(self) -> None:
        for path in ("tracer_provider.sampler.parent_based", *_PARENT_BASED_DEFAULTS):
            self._unread.pop(path, None)
        for prefix, name in (("parent_based.root.", "parentbased_"), ("", "")):
            for kind, sampler in _SAMPLERS.items():
                path = f"tracer_provider.sampler.{prefix}{kind}"
                if path in self._unread or f"{path}.ratio" in self._unread:
                    self._result.variables["OTEL_TRACES_SAMPLER"] = f"{name}{sampler}"
                    self._unread.pop(path, None)
                    self._translate("OTEL_TRACES_SAMPLER_ARG", f"{path}.ratio")

    def _read_propagators(self) -> None:
        named = []
        for path in list(self._unread):
            if entry := re.match(r"propagator\.composite\.(?:\d+(?:\.|$))?([^.]*)", path):
                self._result.places["OTEL_PROPAGATORS"] = f"{self._file}:{self._unread[path].line}"
                # The name is a key in `[{baggage: }]`, and a value in the older `[baggage]`.
                value = self._consume(path)
                named.append(entry[1] or value)
        named.append(self._consume("propagator.composite_list"))
        names = ",".join(filter(None, named)).replace(" ", "").split(",")
        self._set_variable("OTEL_PROPAGATORS", ",".join(dict.fromkeys(names)))

    def _read_resource(self) -> None:
        resource = self._result.resource
        for detector in list(filter(None, map(_DETECTOR.match, self._unread))):
            if detector[1] in _SUPPORTED_DETECTORS:
                del self._unread[detector[0]]
                resource.update(_detect_resource(detector[1], self._environment))
        for pair in self._consume("resource.attributes_list").split(","):
            name, separator, value = pair.partition("=")
            if name.strip() and separator:
                resource[name.strip()] = unquote(value.strip())
            elif pair.strip():
                self._result.unknown.append(
                    "an entry without name=value in resource.attributes_list"
                )
        number = 0
        while name := self._consume(path := f"resource.attributes.{number}.name"):
            base = path.removesuffix(".name")
            kind = self._consume(f"{base}.type").removesuffix("_array")
            number += 1
            if items := [item for item in self._unread if item.startswith(f"{base}.value.")]:
                resource[name] = tuple(self._value(item, kind) for item in items)
            elif (value := self._value(f"{base}.value", kind)) is not None:
                resource[name] = value

    def _value(self, path: str, kind: str) -> Any:
        """Consume a value, converting it to `kind` if possible. Return None if it is absent."""
        leaf, text = self._unread.get(path), self._consume(path)
        if leaf is None or not text:
            return None
        if kind in _TYPES:
            with suppress(ValueError):  # an invalid value is not converted
                return _TYPES[kind](text)
        return text if leaf.text != text or kind else leaf.value


def _detect_resource(name: str, environment: Mapping[str, str]) -> Mapping[str, Any]:
    """Return the attributes from the resource detector with the given name."""
    if name == "service":  # `configure` always generates the instance ID
        service = environment.get("OTEL_SERVICE_NAME")
        return {"service.name": service} if service else {}
    names = ("host", "os") if name == "host" else (name,)  # the SDK splits this detector in two
    return {
        key: value
        for detector in entry_points(group="opentelemetry_resource_detector")
        if detector.name in names
        for key, value in detector.load()().detect().attributes.items()
    }
