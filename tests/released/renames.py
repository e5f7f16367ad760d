# SPDX-License-Identifier: Apache-2.0
"""Every renamed public name. Python names are relative to `heliograph`."""

from __future__ import annotations

from typing import NamedTuple


class Rename(NamedTuple):
    """A former name, and the module, function, class, record or command that has it."""

    owner: str
    former: str
    current: str

    def __str__(self) -> str:
        return f"{self.owner}:{self.former}"


GATEWAY_CONFIG = "apps.gateway.config.gateway_config"
PEERS = "partisan.protocol.peers"
STREAMS = "partisan.protocol.acknowledged_messages"

CLASSES = [
    Rename("metrics", "Test", "Condition"),
    Rename("modboss", "NotAValueError", "CodecInputError"),
    Rename("modboss", "OtherValueError", "WriteMismatchError"),
    Rename("partisan", "Own", "CustomOverlay"),
    Rename("partisan.simulator", "Weather", "NetworkConditions"),
    Rename("store", "Keep", "DiskBuffer"),
]

# Each of these is both a parameter of the class and an attribute of its instances.
FIELDS = [
    Rename("apps.beam.ExportConfig", "keep", "disk_buffer"),
    Rename("apps.demo.Check", "kept", "passed"),
    Rename("apps.demo.Scene", "looking", "receives_telemetry"),
    Rename("apps.doctor.Finding", "mend", "fix"),
    Rename("apps.gateway.Cluster", "patience", "startup_timeout"),
    Rename("apps.gateway.Cluster", "settle", "takeover_delay"),
    Rename("apps.gateway.GatewayConfig", "keep", "disk_buffer"),
    Rename("apps.gateway.GatewayConfig", "stop_within", "shutdown_timeout"),
    Rename(f"{GATEWAY_CONFIG}.Mqtt", "authority", "ca_file"),
    Rename(f"{GATEWAY_CONFIG}.Serve", "fresh", "cache_ttl"),
    Rename(f"{GATEWAY_CONFIG}.WriteRule", "a_day", "max_per_day"),
    Rename("catalog.FileProblem", "mend", "fix"),
    Rename("modboss.RetryPolicy", "first_pause", "initial_delay"),
    Rename("modboss.RetryPolicy", "longest_pause", "max_delay"),
    Rename("modboss.WriteMismatchError", "taken", "confirmed"),
    Rename("modboss.WriteMismatchError", "wanted", "requested"),
    Rename("modboss.profiles.Identification", "says", "device_identification"),
    Rename("modboss.virtual.Silence", "deaf", "skip_execution"),
    Rename("otel.Backoff", "first", "initial_delay"),
    Rename("otel.Backoff", "longest", "max_delay"),
    Rename("otel.Fault", "mend", "fix"),
    Rename("otel.SignalHealth", "away", "unavailable"),
    Rename("otel.SignalHealth", "kept", "on_disk"),
    Rename("otel.TailSampling", "rest", "sample_ratio"),
    Rename("partisan.CausalConfig", "patience", "max_wait"),
    Rename("partisan.CustomOverlay", "make", "factory"),
    Rename("partisan.DetectionConfig", "longest", "max_multiplier"),
    Rename("partisan.Tls", "authority", "ca_file"),
    Rename("partisan.discovery.DiscoveryConfig", "at_once", "concurrency"),
    Rename("partisan.discovery.DiscoveryConfig", "found", "max_addresses"),
    Rename("partisan.ScampConfig", "as_original", "emulate_erlang"),
    Rename("partisan.HyParViewConfig", "as_original", "emulate_erlang"),
    Rename("partisan.simulator.Network", "weather", "conditions"),
    Rename("store.DiskBuffer", "again", "resend_window"),
    Rename("store.DiskBuffer", "folder", "directory"),
    Rename("store.Store", "keep", "settings"),
    Rename("web.Page", "folder", "directory"),
]

PARAMETERS = [
    *FIELDS,
    Rename("apps.beam.read_nodes", "folder", "directory"),
    Rename("apps.collect.Receiver", "hand_on", "on_batch"),
    Rename("apps.collect.intake.Intake", "hand_on", "on_batch"),
    Rename("apps.gateway.Sharing", "settle", "takeover_delay"),
    Rename("modboss.Link", "max_silence", "max_timeouts"),
    Rename("modboss.Polling", "rest", "max_backoff"),
    Rename("modboss.UnknownNamesError", "mend", "fix"),
    Rename("modboss.virtual.VirtualDevice", "keep", "log_size"),
    Rename("otel.configure", "everything", "auto_instrument"),
    Rename("otel.configure", "keep", "disk_buffer"),
    Rename("otel.configure", "open_spans", "open_span_limits"),
    Rename("otel.configure", "workers", "multiprocess_dir"),
    Rename("otel.instrument", "open_spans", "open_span_limits"),
    Rename("partisan.Node", "as_original", "emulate_erlang"),
    Rename("partisan.protocol.Identity.stream", "apart", "per_name"),
    Rename("store.Journal", "folder", "directory"),
    Rename("store.Journal.reopen", "folder", "directory"),
]

ATTRIBUTES = [
    *FIELDS,
    Rename("modboss.profiles.Profile", "also", "aliases"),
    Rename("partisan.Node", "knows_all", "has_full_view"),
    Rename("partisan.Node", "unsaved", "save_error"),
    Rename(f"{STREAMS}.IncomingStream", "answered_on", "ack_connection"),
    Rename(f"{STREAMS}.IncomingStream", "apart", "is_per_name"),
    Rename(f"{STREAMS}.IncomingStream", "last", "last_delivered"),
    Rename(f"{STREAMS}.IncomingStream", "over", "closed"),
    Rename(f"{STREAMS}.OutgoingStream", "apart", "per_name_streams"),
    Rename(f"{STREAMS}.OutgoingStream", "spare", "idle_streams"),
    Rename(f"{PEERS}.Partner", "kept", "retain_until"),
    Rename(f"{PEERS}.Partner", "parting", "pending_close_reason"),
    Rename(f"{PEERS}.Partner", "tried", "failed_address_count"),
    Rename(f"{PEERS}.Partner", "used", "last_used_at"),
]

VARIABLES = [
    Rename("environment", "HELIOGRAPH_EVERYTHING", "HELIOGRAPH_AUTO_INSTRUMENT"),
    Rename("environment", "HELIOGRAPH_KEEP", "HELIOGRAPH_DISK_BUFFER"),
    Rename("environment", "HELIOGRAPH_WORKERS", "HELIOGRAPH_MULTIPROCESS_DIR"),
]

# The owner is the name of a record in the gateway's or the BEAM exporter's file. Each key has two
# different valid values.
KEYS = {
    Rename("cluster", "patience", "startup_timeout"): (7, 8),
    Rename("cluster", "settle", "takeover_delay"): (2, 3),
    Rename("disk buffer", "again", "resend_window"): (10, 20),
    Rename("disk buffer", "folder", "directory"): ("first", "second"),
    Rename("encryption", "authority", "ca_file"): ("first.pem", "second.pem"),
    Rename("file", "keep", "disk_buffer"): ("first", "second"),
    Rename("gateway", "keep", "disk_buffer"): (False, True),
    Rename("gateway", "stop_within", "shutdown_timeout"): (20, 30),
    Rename("mqtt", "authority", "ca_file"): ("first.pem", "second.pem"),
    Rename("served device", "fresh", "cache_ttl"): (5, 6),
    Rename("tls", "authority", "ca_file"): ("first.pem", "second.pem"),
    Rename("write rule", "a_day", "max_per_day"): (10, 20),
}

OPTIONS = [
    Rename("beam draft", "--tls-authority", "--tls-ca-file"),
    Rename("beam events", "--tls-authority", "--tls-ca-file"),
    Rename("beam export", "--tls-authority", "--tls-ca-file"),
    Rename("beam watch", "--tls-authority", "--tls-ca-file"),
    Rename("cluster node", "--tls-authority", "--tls-ca-file"),
    Rename("collect", "--known", "--baseline"),
    Rename("search", "--folder", "--directory"),
]

ALL_RENAMES = {*CLASSES, *PARAMETERS, *ATTRIBUTES, *VARIABLES, *KEYS, *OPTIONS}
