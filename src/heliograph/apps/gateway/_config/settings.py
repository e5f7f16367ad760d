# SPDX-License-Identifier: Apache-2.0
"""Declares every key of the gateway file, with its default, validation and documentation."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from heliograph._util.files.scalar_shapes import (
    Choice,
    Flag,
    Integer,
    Number,
    ScalarValue,
    Text,
)
from heliograph._util.files.shapes import Either, Key, ListOf, MapOf, Record
from heliograph._util.files.yaml_tree import Table
from heliograph.apps._beam import NODES
from heliograph.apps.gateway._config.value_shapes import (
    HOURS,
    Broker,
    Counter,
    Duration,
    Network,
    Size,
    Url,
    VerbatimText,
)
from heliograph.apps.gateway._meter_registers import METERS
from heliograph.catalog._handlers_file import HANDLER

_LISTEN: Final = Text("a listen address", r"\[?[^\s\[\]]+\]?:[0-9]{1,5}", "127.0.0.1:7200")
_NODE: Final = Text("a node name", r"[^\s@]+@[^\s@]+", "g1@127.0.0.1")
_FILE: Final = Text("a path relative to this file")
_NAME: Final = Text("a name", r"[A-Za-z0-9][A-Za-z0-9_.:/-]*", "boiler-1")
_MAPPING: Final = Text("a mapping name", r".+", "flow_temp")
# A written value's name is part of an MQTT topic, which can't have wildcards or control characters.
_WRITTEN_MAPPING: Final = Text("a mapping name without + or #", r"[^+#\x00-\x1f]+", "power_limit")
_TAG: Final = Text("an attribute name", r"[a-z][a-z0-9_]*(\.[a-z][a-z0-9_]*)*", "plant.hall")
_UP_TO_A_DAY: Final = Duration(above=0, below=86401)

_HOURS: Final = Text("a daily time range", HOURS, "21:30-05:00")

GROUP: Final = Record(
    "group",
    "A set of mappings that are polled together",
    (
        Key("every", _UP_TO_A_DAY, "The poll interval", default=1.0),
        Key(
            "names",
            ListOf(_MAPPING, min_items=1),
            "The mappings to read. List a SunSpec setting such as `123.WMaxLimPct` here to control "
            "it from Home Assistant",
            default_description="all",
        ),
        Key(
            "dead_bands",
            MapOf(_MAPPING, Number(above=0)),
            "Minimum change from the last exported value for a new value to be exported, by "
            "mapping name",
        ),
        Key(
            "repeat",
            _UP_TO_A_DAY,
            "The time after which an unchanged value is exported again",
            default=60.0,  # databases consider a series stale after five minutes without a point
        ),
        Key(
            "log",
            Flag(),
            "Whether changes of states, bits and strings are log events. Disable it for a bit "
            "that toggles constantly",
            default=True,
        ),
    ),
)

_ALARM: Final = Record(
    "alarm",
    "The thresholds at which a value raises an alarm. Omitted limits come from the device file",
    (
        Key(
            "above",
            Number(),
            "The upper limit. For enums and flags, it applies to the raw number, so 0 raises the "
            "alarm when any flag is set",
            default_description="`alarm_above` of the device file",
        ),
        Key(
            "below",
            Number(),
            "The lower limit",
            default_description="`alarm_below` of the device file",
        ),
        Key(
            "for",
            Duration(above=0, below=86401),
            "How long the value must stay beyond the limit. To ignore a single spike, make it "
            "longer than the poll interval",
            default_description="none",
            default=0.0,
        ),
        Key(
            "hysteresis",
            Number(above=0),
            "How far the value must return inside the limit to clear the alarm",
            default_description="none",
            default=0.0,
        ),
    ),
)

_IGNORE: Final = Record(
    "impossible values",
    "A filter that discards physically impossible readings. Omitted keys come from the device file",
    (
        Key(
            "below",
            Number(),
            "Discard readings below this value",
            default_description="`ignore_below` of the device file",
        ),
        Key(
            "above",
            Number(),
            "Discard readings above this value",
            default_description="`ignore_above` of the device file",
        ),
        Key(
            "counter",
            Counter(),
            "For a monotonic counter, its maximum increase per hour. Readings that are 0, "
            "decrease or jump are discarded until the counter stays at its new level",
            default_description="`counter` of the device file",
        ),
    ),
)

_WRITE: Final = Record(
    "write rule",
    "Constraints on writing a value. They apply to Modbus clients, MQTT and `heliograph "
    "gateway write` alike",
    (
        Key(
            "minimum",
            Number(),
            "The minimum value",
            default_description="what the device file allows",
        ),
        Key(
            "maximum",
            Number(),
            "The maximum value",
            default_description="what the device file allows",
        ),
        Key(
            "for",
            Duration(above=0),
            "The lease duration. Unless the value is written again within this time, `safe` is "
            "written",
            default_description="no lease",
        ),
        Key("safe", ScalarValue(), "The value to write when the lease expires. Requires `for`"),
        Key(
            "max_per_day",
            Integer(1, 10**6),
            "Maximum number of changes per day, counted from midnight UTC, for devices whose "
            "memory wears out. Unchanged values are skipped, and `safe` is written even if the "
            "limit is reached",
            default_description="no limit",
        ),
        Key(
            "repeats",
            Flag(),
            "Whether to rewrite a value that the device already holds despite `for` or "
            "`max_per_day`: on every client write and, with `for`, every 5 seconds. EV chargers "
            "and inverters with a watchdog need this, or they return to full power. Repeated "
            "writes do not count toward `max_per_day`. If a rule skips unchanged values and omits "
            "this key, the gateway warns",
            default=False,
        ),
        Key(
            "timer",
            _MAPPING,
            "The mapping of the device's own revert timer, in seconds, such as "
            "`123.WMaxLimPct_RvrtTms`. It is written with each value, so that the lease expires "
            "even without a gateway",
            default_description="none",
        ),
    ),
)

_SERVE: Final = Record(
    "served device",
    "An address at which the gateway proxies the device to Modbus/TCP clients",
    (
        Key(
            "listen",
            _LISTEN,
            "The listen address. Devices with different unit IDs may share one",
            required=True,
        ),
        Key(
            "cache_ttl",
            Duration(maximum=3600),
            "Maximum age of a cached response. Older data is read from the device again",
            default=2.0,
        ),
        Key(
            "as",
            Choice("kind of meter", METERS),
            "The meter to emulate, for EV chargers and batteries that support only that model. "
            "Values need a `unit`, and are not served if older than `cache_ttl`. Grid values such "
            "as `grid_active_power` take precedence. The EM24 needs voltages, currents and powers",
            default_description="no emulation",
        ),
        Key(
            "allow",
            ListOf(Network(), min_items=1),
            "The networks whose clients may use this device, since Modbus has no authentication. "
            "Required unless `listen` is a loopback address",
            default_description="any client",
        ),
        Key(
            "writes",
            ListOf(_MAPPING, min_items=1),
            "The names from the device's `writes` that these clients may write. All other writes "
            "are rejected",
            default_description="nothing",
        ),
    ),
)

_DEVICE: Final = Record(
    "device",
    "A Modbus device. One gateway in the fleet polls it at a time",
    (
        Key(
            "address",
            Url("a URL", r"[a-zA-Z+]+://\S+", "tcp://127.0.0.1:502"),
            "The device's URL, with the same schemes and options as `heliograph modbus`. Use "
            "absolute paths for TLS files, because relative ones depend on the working directory",
            required=True,
        ),
        Key(
            "schema",
            Text("a path, `sunspec`, a profile or `package.module:Class`"),
            "The register map: a device file, `sunspec`, a profile listed by `heliograph modbus "
            "profiles`, or a Python class to import",
            required=True,
        ),
        Key(
            "unit",
            Integer(0, 255),
            "The Modbus unit ID: 1 to 255 with RTU or ASCII framing",
            default_description="that of its device file or profile, or 1",
            synonyms=("slave", "slave_id", "unit_id", "device_id"),
        ),
        Key(
            "groups",
            MapOf(_NAME, GROUP),
            "Poll groups by name, which determine what is read and how often",
            default_description="all values, every second",
        ),
        Key(
            "tags",
            MapOf(_TAG, VerbatimText()),
            "Attributes to add to all of the device's values, such as its location",
        ),
        Key("alarms", MapOf(_MAPPING, _ALARM), "Alarm limits, by mapping name"),
        Key(
            "ignore",
            MapOf(_MAPPING, _IGNORE),
            "Filters for impossible values, by mapping name",
        ),
        Key(
            "serve",
            ListOf(_SERVE, min_items=1),
            "Addresses at which the gateway proxies the device to Modbus clients",
            default_description="none",
        ),
        Key(
            "writes",
            MapOf(_WRITTEN_MAPPING, _WRITE),
            "Write rules, by mapping name. Only these mappings can be written",
            default_description="nothing",
        ),
        Key(
            "silent_hours",
            Either(_HOURS, ListOf(_HOURS, min_items=1)),
            "Daily time ranges, in the process's local time, during which the device may be "
            "offline or lack values. The `modboss` metrics and alerts still see failed requests",
            default_description="none",
        ),
        Key(
            "attempts",
            Integer(1, 20),
            "Maximum number of attempts per request, including retries, before a reading fails",
            default=3,
        ),
        Key(
            "timeout",
            Duration(above=0, below=3600),
            "The response timeout",
            default_description="`?timeout=` of its address, that of its device file, or 3",
        ),
        Key(
            "spacing",
            Duration(maximum=60),
            "Additional idle time on the connection before each request to the device",
            default_description="that of its device file, or none",
        ),
        Key(
            "connect_delay",
            Duration(maximum=60),
            "Delay between connecting and the first request. It applies to all "
            "devices at the same address",
            default_description=(
                "that of its device file, or detected if the device closes the connection"
            ),
        ),
        Key(
            "close_after",
            Duration(maximum=86400),
            "The idle time after which the connection is closed so that other clients "
            "can connect. 0 closes it after each response",
            default_description="that of its device file, or stays open",
        ),
        Key(
            "demotion",
            Flag(),
            "Whether an unresponsive device is polled less often while others at its address "
            "respond. `false` applies to all devices at that address",
            default=True,
        ),
        Key(
            "probes",
            Flag(),
            "Whether to send the unit extra reads that rule out a late response or an echo. "
            "Without them, a timeout can lead to wrong values or falsely confirmed writes",
            default=True,
        ),
        Key(
            "on_refusal",
            Choice("way", ("split", "raise")),
            "What to do if the device rejects a register: `split` omits only that register, and "
            "`raise` fails the whole group",
            default="split",  # one unsupported register should not fail the others
        ),
        Key(
            "single_writes",
            Flag(),
            "Whether to write a single value with function code 5 or 6 instead of 15 or 16. Turn "
            "it off for a device that rejects or ignores 5 and 6",
            default=True,
        ),
    ),
)

_TLS: Final = Record(
    "encryption",
    "Mutual TLS for the connections between gateways",
    (
        Key("certificate", _FILE, "Path to the gateway's certificate", required=True),
        Key(
            "ca_file",
            _FILE,
            "Path to a PEM file of the CA that signs the other gateways' certificates",
            required=True,
        ),
        Key(
            "key",
            _FILE,
            "Path to the gateway's private key",
            default_description="in the certificate's file",
        ),
        Key(
            "bind_names", Flag(), "Whether a peer's name must match its certificate", default=False
        ),
    ),
)

CLUSTER: Final = Record(
    "cluster",
    "Clustering, for failover and load sharing between gateways. Without it, one gateway "
    "polls all devices",
    (
        Key("name", _NODE, "The gateway's node name, which must be unique", required=True),
        Key(
            "listen",
            _LISTEN,
            "The listen address for other gateways. Unless it is a loopback address, it requires "
            "a secret, `tls` or `allow`",
            required=True,
        ),
        Key(
            "advertise",
            ListOf(_LISTEN),
            "The addresses at which other gateways can reach this one",
            default_description="the `listen` address",
        ),
        Key("seeds", MapOf(_NODE, _LISTEN), "The addresses of other gateways to join, by name"),
        Key(
            "secret_file",
            _FILE,
            "Path to a file containing the shared secret of at least 16 bytes. During a rotation, "
            "it has one key per line. `--check` and `doctor` need the secret too",
            default_description="the environment variable HELIOGRAPH_CLUSTER_SECRET, or none",
        ),
        Key("tls", _TLS, "TLS settings", default_description="none, so traffic is not encrypted"),
        Key(
            "allow",
            ListOf(Network(), min_items=1),
            "The networks from which peers may connect, including this host's. It admits "
            "everything behind a listed proxy, NAT or pod network",
            default_description="any network",
        ),
        Key(
            "state",
            _FILE,
            "A file that persists the membership across restarts. Under systemd, it is in the "
            "state directory",
            default_description="none",
        ),
        Key(
            "takeover_delay",
            Duration(above=0, below=60),
            "How long membership must be stable before the gateway takes over devices",
            default=0.5,
        ),
        Key(
            "startup_timeout",
            Duration(above=0, below=600),
            "Maximum time to wait for the other gateways at startup before polling",
            default=5.0,
        ),
    ),
)

_OTLP: Final = Record(
    "export",
    "The OTLP export. Omitted keys come from the standard `OTEL_*` environment variables",
    (
        Key(
            "endpoint",
            Text("a URL", r"(https?://)?\S+", "http://collector:4318"),
            "The collector's URL",
            default_description="`http://localhost:4318`",
        ),
        Key(
            "protocol",
            Choice("protocol", ("http/protobuf", "grpc")),
            "The OTLP transport protocol",
            default_description="http/protobuf",
        ),
        Key("headers", MapOf(_NAME, Text()), "Headers to send with each request"),
        Key(
            "signals",
            ListOf(Choice("signal", ("traces", "metrics", "logs")), min_items=1),
            "The signals to export. Databases such as VictoriaMetrics accept only `[metrics]`",
            default_description="all",
        ),
        Key(
            "service_name",
            Text(),
            "The `service.name` resource attribute",
            default_description="heliograph-gateway",
        ),
        Key(
            "metric_interval",
            _UP_TO_A_DAY,
            "The metric export interval",
            default_description="60",
        ),
        Key(
            "delay",
            _UP_TO_A_DAY,
            "Maximum batching delay for spans and log events",
            default_description="5 and 1",
        ),
        Key(
            "staleness_markers",
            Flag(),
            "Whether to mark the end of a series, so that Prometheus and VictoriaMetrics stop "
            "showing an unreachable device's last values. Other backends may store a zero",
            default_description="`HELIOGRAPH_STALENESS_MARKERS`, or false",
        ),
        Key(
            "quiet_spans",
            ListOf(Choice("span", ("modboss.read", "modboss.write"))),
            "Root spans whose traces are only exported if they contain a failure. "
            "`[modboss.read]` omits successful polls, which metrics still count",
        ),
    ),
)

DISK_BUFFER: Final = Record(
    "disk buffer",
    "The disk buffer, which holds data until the collector accepts it. Data beyond these "
    "limits is dropped, oldest first, and counted",
    (
        Key(
            "directory",
            _FILE,
            "The buffer's directory, which several gateways may share. Under systemd, it is in "
            "the state directory. Containers that share it need different paths for this file, or "
            "one can publish another's MQTT readings",
            default_description="this file's name with the extension `.kept`",
        ),
        Key(
            "size",
            Size(2 * 10**6, 10**15),
            "Maximum size, in bytes or with a unit: `500 MB`, `2 GB`",
            default_description="2 GB",
            default=2 * 10**9,
        ),
        Key(
            "age",
            Duration(above=0),
            "Maximum age of buffered data",
            default_description="30 d",
            default=30 * 86400.0,
        ),
        Key(
            "batch",
            Duration(above=0.09, below=3601),
            "Maximum batching delay for readings. Longer delays use less bandwidth",
            default=1.0,
        ),
        Key(
            "sync",
            Duration(maximum=3600),
            "The sync interval, which is how much data a power failure can lose while the "
            "collector is unreachable. Each sync adds wear to an SD card",
            default_description="1 at 3,000 readings per second, up to 60 at lower rates",
        ),
        Key(
            "order",
            Choice("order", ("live", "time")),
            "The delivery order after an outage: `live` sends new data first, and `time` sends "
            "the oldest first, for databases that reject out-of-order data. For Prometheus, set "
            "its `out_of_order_time_window` instead",
            default="live",
        ),
        Key(
            "rate",
            Number(above=0.99),
            "Maximum replay rate for buffered readings, per second, in addition to new ones",
            default_description="replay for half of the time",
        ),
        Key(
            "resend_window",
            Duration(maximum=3600),
            "How much already delivered data to resend after a connection breaks, in case the "
            "collector crashed and lost them. The database may receive duplicates",
            # VictoriaMetrics acknowledges before it writes, and lost 9 s when it was killed.
            default=30.0,
        ),
        Key(
            "journal",
            _FILE,
            "A RAM-backed directory for data that is not on disk yet. It survives a crash of the "
            "gateway without wearing out an SD card",
            default_description=(
                "a RAM-backed directory if there is one, otherwise one inside `directory`"
            ),
        ),
    ),
)

_HOME_ASSISTANT: Final = Record(
    "home assistant",
    "Lets the gateway backfill the hours that Home Assistant's energy dashboard missed "
    "during an outage",
    (
        Key(
            "url",
            Text("a URL", r"https?://[^\s/]+/?", "http://127.0.0.1:8123"),
            "Home Assistant's base URL",
            required=True,
        ),
        Key(
            "token_file",
            _FILE,
            "Path to a file containing an administrator's long-lived access token",
            required=True,
        ),
    ),
)

_MQTT: Final = Record(
    "mqtt",
    "An MQTT broker that receives the values of all devices, as one JSON message per "
    'reading: `{"time": ..., "values": {...}}`',
    (
        Key(
            "broker",
            Broker("a URL", r"mqtts?://[^\s/@]+", "mqtt://127.0.0.1:1883"),
            "The broker's URL. `mqtts://` enables TLS",
            required=True,
        ),
        Key(
            "topic",
            Text("a topic", r"[^\s#+$/][^\s#+]*[^\s#+/]|[^\s#+$/]", "heliograph/barn"),
            "The topic prefix. Clustered gateways must share one, and independent gateways need "
            "different ones if their device names overlap",
            default="heliograph",
        ),
        Key(
            "home_assistant",
            Either(Flag(), _HOME_ASSISTANT, Table),
            "Whether to enable MQTT discovery for Home Assistant 2024.12 or later",
            default=False,
        ),
        Key(
            "writes",
            Flag(),
            "Whether the broker's clients, including Home Assistant, may write every value that "
            "has a write rule",
            default=False,
        ),
        Key("user", Text(), "The user name for the broker", default_description="none"),
        Key(
            "password_file",
            _FILE,
            "Path to a file containing the password",
            default_description="none",
        ),
        Key(
            "ca_file",
            _FILE,
            "Path to a PEM file of the CA that signs the broker's certificate",
            default_description="the system's trusted CAs",
        ),
        Key(
            "certificate",
            _FILE,
            "Path to a client certificate, if the broker requires one",
            default_description="none",
        ),
        Key(
            "key",
            _FILE,
            "Path to the client certificate's private key",
            default_description="in the certificate's file",
        ),
    ),
)

PAGE: Final = Record(
    "page",
    "A read-only web page that shows the devices",
    (
        Key("listen", _LISTEN, "The listen address", required=True),
        Key(
            "authenticated",
            Flag(),
            "Set this only if a reverse proxy authenticates users and is the only client that "
            "can reach the page: it turns off the page's token",
            default=False,
        ),
    ),
)

GATEWAY: Final = Record(
    "gateway",
    "One gateway. All gateways in a fleet list the same devices, and each has a unique name",
    (
        Key("devices", MapOf(_NAME, _DEVICE), "The devices, by name", required=True),
        Key(
            "beam",
            NODES,
            "Erlang and Elixir nodes whose events to export. List each node in only one "
            "gateway's file",
            default_description="none",
        ),
        Key(
            "cluster", CLUSTER, "Clustering and failover settings", default_description="standalone"
        ),
        Key(
            "otlp",
            _OTLP,
            "OTLP export settings",
            default_description=(
                "no export, unless an `OTEL_EXPORTER_OTLP_*` environment variable is set, or "
                "`OTEL_*_EXPORTER` names an installed exporter. `beam` nodes are always exported, "
                "by default to localhost:4318"
            ),
        ),
        Key(
            "disk_buffer",
            Either(Flag(), DISK_BUFFER, Table),
            "The disk buffer for collector outages. With `false`, data is buffered only in memory",
            default_description="up to 2 GB for 30 days",
            default=True,
        ),
        Key("mqtt", _MQTT, "An MQTT broker to publish the values to", default_description="none"),
        Key(
            "handlers",
            Either(_FILE, ListOf(HANDLER)),
            "Event handlers to attach while the gateway runs, or the path of a handlers file",
            default_description="none",
        ),
        Key(
            "catalogs",
            ListOf(Text("the name or path of a catalog"), min_items=1),
            "The catalogs that define the events for inline `handlers`",
            default_description="all installed",
        ),
        Key(
            "health",
            _LISTEN,
            "The listen address for `/healthz`, `/readyz` and `/health`",
            default_description="none",
        ),
        Key(
            "page",
            Either(_LISTEN, PAGE, Table),
            "The listen address of the web page, which shows current problems and each device's "
            "last few hours. The page requires a token, which is sent unencrypted",
            default_description="none",
        ),
        Key(
            "prometheus",
            Flag(),
            "Whether to also serve `/metrics` at the `health` address",
            default=False,
        ),
        Key(
            "alarm_file",
            _FILE,
            "A file that persists the raised alarms across restarts. Under systemd, it is in the "
            "state directory",
            default_description="this file's name with the extension `.alarms`",
        ),
        Key(
            "shutdown_timeout",
            _UP_TO_A_DAY,
            "Timeout for a graceful shutdown. Writing the safe values may take 40% of it, so "
            "raise it for a slow line or many leases",
            default=10.0,
        ),
    ),
)
"""The format of the gateway file."""

DEFAULT: Final = """\
# A gateway polls Modbus devices and exports their values. Without hardware, in three terminals:
#
#     heliograph modbus serve --schema heliograph.modboss.sample:Boiler --set flow_temp=60
#     heliograph collect
#     heliograph gateway gateway.yaml     # add --check to only validate this file

devices:
  boiler-1:
    address: tcp://127.0.0.1:1502
    unit: 1
    schema: heliograph.modboss.sample:Boiler    # or a device file of yours, such as boiler.yaml
    groups:
      default: {every: 1 s}               # the poll interval
    tags: {plant.hall: north}             # attributes added to all of its values
    # serve: [{listen: "127.0.0.1:5020"}]  # proxy the device to other Modbus clients

# For failover, give several gateways the same devices, and each a section like this:
# cluster:
#   name: g1@127.0.0.1                    # a unique name and port for each gateway
#   listen: 127.0.0.1:7200
#   seeds: {g2@127.0.0.1: "127.0.0.1:7201"}

otlp:                                     # the collector
  endpoint: http://127.0.0.1:4318
  service_name: heliograph-gateway
  metric_interval: 10 s

# While the collector is unreachable, data is buffered on disk, in gateway.kept:
# disk_buffer: {size: 2 GB, age: 30 d}

health: 127.0.0.1:8080                    # serves /healthz and /readyz
page: 127.0.0.1:8470                      # the web page; the gateway prints its link

shutdown_timeout: 10 s
"""
"""A commented starter file."""


def format_reference() -> str:
    """Return the reference page for the gateway file, in Markdown."""
    return "\n".join(_reference()) + "\n"


def _reference() -> Iterator[str]:
    yield "# The gateway's file"
    yield ""
    yield "`heliograph gateway FILE` reads its devices and settings from a YAML file."
    yield "`heliograph gateway --print-default` prints a commented starter file, and"
    yield "[Modbus gateway](../applications/gateway.md) shows how to use it."
    yield "The tables below list every key. The file must be UTF-8 and is parsed as YAML 1.2."
    yield ""
    yield "A duration is a number of seconds, or has one of the units `ms`, `s`, `min`, `h` and"
    yield "`d`, as in `500ms` or `10 min`. Valid settings that have no effect in combination are"
    yield "[reported as warnings](../applications/gateway.md#checking-the-configuration)."
    yield from GATEWAY.tables()
