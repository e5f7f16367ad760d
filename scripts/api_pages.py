# SPDX-License-Identifier: Apache-2.0
"""The contents of the API reference: what users call, grouped by task.

An exception is only listed if it has attributes or guides link to it, because the page on
exceptions shows all of them.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Entry:
    """A documented name.

    Attributes:
        module: The module that users import it from. Its `__all__` must list the name.
        name: The name.
        members: The methods and properties to show, or None for all that have a docstring.
        constructor: Whether users create instances themselves, if the name is a class.
    """

    module: str
    name: str
    members: tuple[str, ...] | None = None
    constructor: bool = True


@dataclass(frozen=True)
class Page:
    """A page of the API reference.

    Attributes:
        title: Its heading.
        extra: The extra that its modules require, if any.
        module: The module whose docstring introduces the page, if any.
        sections: The entries under each heading.
    """

    title: str
    extra: str | None
    module: str | None
    sections: dict[str, list[Entry]]

    @property
    def entries(self) -> list[Entry]:
        """The entries of all sections."""
        return [entry for entries in self.sections.values() for entry in entries]


def called(module: str, names: str, *, members: str | None = None) -> list[Entry]:
    """List functions, constants, and classes that users instantiate or subclass."""
    return [Entry(module, name, _split(members)) for name in names.split()]


def returned(module: str, names: str, *, members: str | None = None) -> list[Entry]:
    """List classes whose instances only heliograph creates."""
    return [Entry(module, name, _split(members), constructor=False) for name in names.split()]


def _split(members: str | None) -> tuple[str, ...] | None:
    return None if members is None else tuple(members.split())


CORE = "heliograph"
BEAM = "heliograph.beam"
CATALOG = "heliograph.catalog"
COLLECT = "heliograph.apps.collect"
DISCOVERY = "heliograph.partisan.discovery"
ERLANG = "heliograph.erlang"
METRICS = "heliograph.metrics"
MODBOSS = "heliograph.modboss"
OTEL = "heliograph.otel"
OVERLAY = "heliograph.partisan.protocol.overlay.interface"
PARTISAN = "heliograph.partisan"
POLLER = "heliograph.poller"
PROFILES = "heliograph.modboss.profiles"
SIMULATOR = "heliograph.partisan.simulator"
SUNSPEC = "heliograph.modboss.sunspec"
TESTING = "heliograph.testing"
VIRTUAL = "heliograph.modboss.virtual"

PAGES = {
    "core": Page(
        "Core",
        None,
        CORE,
        {
            "Emitting and handling events": called(
                CORE, "execute span attach attach_many on detach"
            ),
            "Instrumenting a library": [
                *returned(CORE, "ActiveSpan"),
                *called(CORE, "traced Ok Error Event Span declare declare_policy EMPTY"),
            ],
            "Binding fields to a context": [
                *called(CORE, "bind bound"),
                *returned(CORE, "Binding"),
            ],
            "Managing handlers": [
                *called(CORE, "list_handlers release observe"),
                *returned(CORE, "HandlerInfo Observation"),
                *returned("heliograph.typing", "Handler Observer OnFailure"),
            ],
            "Using a separate dispatcher": [
                *called(CORE, "Telemetry", members="event spanning"),
                *called(CORE, "default"),
            ],
            "Propagating trace context": called(CORE, "Propagator propagator set_propagator"),
        },
    ),
    "handlers": Page(
        "Handlers and streams",
        None,
        "heliograph.handlers",
        {
            "Printing and logging events": called(
                "heliograph.handlers", "Console console_line LogLine log_line add_context"
            ),
            "Writing events to a file": [
                *called("heliograph.handlers", "JsonLines", members="dropped close"),
                *called("heliograph.handlers", "json_line"),
            ],
            "Consuming events asynchronously": [
                *called("heliograph.stream", "events"),
                *returned("heliograph.stream", "Stream Snapshot"),
            ],
        },
    ),
    "poller": Page(
        "Periodic measurements",
        None,
        POLLER,
        {
            "Polling your own values": [
                *called(POLLER, "Poller Clock"),
                *returned(POLLER, "MeasurementInfo"),
            ],
            "Measuring the process": called(
                "heliograph.process",
                "add_process_measurements memory files threads GarbageCollection LoopLag loop_lag",
            ),
        },
    ),
    "testing": Page(
        "Testing",
        None,
        TESTING,
        {
            "Capturing events": [
                *called(TESTING, "capture"),
                *returned(TESTING, "Captured CapturedSpan"),
            ],
            "Controlling time": called(TESTING, "frozen_clock FrozenClock"),
        },
    ),
    "catalog": Page(
        "Catalogs",
        "catalog",
        CATALOG,
        {
            "Loading catalogs and attaching handlers": [
                *called(CATALOG, "load Catalog attach_from_config load_document load_text"),
                *returned(CATALOG, "Attachment"),
            ],
            "Inspecting declarations": returned(
                CATALOG,
                "Document EventSpec SpanSpec MetricSpec FieldSpec Use Condition Alert Deprecation "
                "ErlangField",
            ),
            "Handling errors": returned(
                CATALOG, "CatalogError FileProblem Where ConformanceError Violation PatternError"
            ),
        },
    ),
    "metrics": Page(
        "Metrics",
        "catalog",
        METRICS,
        {
            "Defining metrics": [
                *called(METRICS, "counter sum last_value histogram summary from_catalog"),
                *called(METRICS, "DEFAULT_BUCKETS"),
            ],
            "Aggregating events": [
                *called(METRICS, "Aggregate", members="attach detach collect clear series skipped"),
                *called("heliograph.otel.metrics", "MeterBridge", members="attach detach"),
                *returned(
                    METRICS, "MetricPoints NumberPoint HistogramPoint ExponentialPoint Exemplar"
                ),
            ],
            "Writing a reporter": [
                *returned(METRICS, "Definition Tag Condition Scope"),
                *returned(f"{TESTING}.reporters", "ReporterConformance", members="make_reporter"),
                *called(f"{TESTING}.reporters", "Reporter Reported Distribution reported"),
            ],
        },
    ),
    "otel": Page(
        "OTLP export",
        "otel",
        OTEL,
        {
            "Starting and stopping the export": [
                *called(OTEL, "configure instrument"),
                *returned(OTEL, "Bridge", members="flush shutdown detach health"),
            ],
            "Tuning the export": [
                *called("heliograph.store", "DiskBuffer"),
                *called(OTEL, "TailSampling AttributeLimits OpenSpanLimits Backoff", members=""),
                *called(OTEL, "OtelPropagator", members=""),
            ],
            "Checking the export": [
                *returned(OTEL, "FlushResult Health SignalHealth"),
                *returned("heliograph.store", "Waiting"),
                *returned(OTEL, "ConfigurationError Fault"),
            ],
        },
    ),
    "web": Page(
        "Live page and /metrics",
        "otel",
        "heliograph.web",
        {"Mounting the pages": called("heliograph.web", "asgi wsgi Page", members="")},
    ),
    "collect": Page(
        "OTLP receiver",
        "otel",
        COLLECT,
        {
            "Receiving requests": [
                *called(COLLECT, "Receiver Address decode"),
                *returned(COLLECT, "Batch"),
            ],
            "Reading the data": returned(
                COLLECT,
                "Span SpanEvent SpanLink Log Metric NumberPoint HistogramPoint ExponentialPoint "
                "SummaryPoint Source Scope",
            ),
        },
    ),
    "modboss": Page(
        "Modbus",
        "modbus",
        MODBOSS,
        {
            "Declaring a schema": [
                *called(MODBOSS, "Schema holding_register input_register coil discrete_input"),
                *returned(f"{MODBOSS}.fields", "FieldOptions"),
                *returned(f"{MODBOSS}.schemas.settings", "Connection"),
                *returned(MODBOSS, "Mapping", members="end_address addresses readable writable"),
                *called(MODBOSS, "ObjectType Mode"),
            ],
            "Reading and writing a device": [
                *called(MODBOSS, "Device AsyncDevice RetryPolicy is_transient"),
                *called(MODBOSS, "Ignore", members=""),
                *returned(MODBOSS, "Reading"),
            ],
            "Connecting": [
                *called(MODBOSS, "transport_from_url Tcp Tls Udp RtuOverTcp Serial", members=""),
                *called(MODBOSS, "Link", members="unit connect disconnect close connected"),
                *returned(MODBOSS, "Unit", members="read write change_bits"),
                *called(MODBOSS, "Client"),
            ],
            "Polling devices": [
                *called(MODBOSS, "Polling"),
                *returned(MODBOSS, "Update"),
                *returned(MODBOSS, "PollGroup", members=""),
            ],
            "Using your own transport": [
                *called(MODBOSS, "read write aread awrite encode"),
                *called(MODBOSS, "Refusals", members="forget"),
                *returned(MODBOSS, "Refusal"),
            ],
            "Handling errors": returned(
                MODBOSS,
                "DeviceError ExceptionReplyError WriteMismatchError VerifyError MappingValueError "
                "SchemaError Fault",
            ),
        },
    ),
    "modboss-profiles": Page(
        "Modbus profiles and SunSpec",
        "modbus",
        PROFILES,
        {
            "Using a profile": [
                *called(PROFILES, "profile profiles named_schema"),
                *returned(PROFILES, "Profile"),
            ],
            "Identifying a device": [
                *called(PROFILES, "identify find_devices implausible"),
                *returned(PROFILES, "Identification Candidate"),
            ],
            "Reading a SunSpec device": [
                *returned(SUNSPEC, "SunSpec", members=""),
                *returned(SUNSPEC, "SunSpecDevice AsyncSunSpecDevice", members="models notes"),
                *called(SUNSPEC, "find_unit"),
            ],
        },
    ),
    "modboss-virtual": Page(
        "Modbus simulator",
        "modbus",
        VIRTUAL,
        {
            "Simulating a device": [
                *called(
                    VIRTUAL,
                    "VirtualDevice",
                    members="raw set_raw remove restart inject requests written clear_log "
                    "wait_for_requests await_requests",
                ),
                *called(VIRTUAL, "VirtualServer"),
                *returned(VIRTUAL, "Request"),
                *returned(f"{MODBOSS}.pytest_plugin", "ServeModbus"),
            ],
            "Scripting values": called(VIRTUAL, "sine ramp steps Script"),
            "Injecting faults": [
                *called(
                    VIRTUAL,
                    "Refuse Delay Silence Early Close Reset Cut Corrupt Garbage WrongCount "
                    "WrongTransaction WrongUnit ApplyAfter Round RevertAfter",
                ),
                *returned(VIRTUAL, "FaultPlan", members="rules inject clear"),
                *returned(VIRTUAL, "Rule", members="active lift"),
            ],
            "Saving and comparing dumps": [
                *called(f"{MODBOSS}.snapshot", "dump adump diff"),
                *returned(f"{MODBOSS}.snapshot", "Snapshot Change"),
            ],
        },
    ),
    "partisan": Page(
        "Cluster nodes",
        "cluster",
        PARTISAN,
        {
            "Running a node": [
                *called(PARTISAN, "Node"),
                *called(PARTISAN, "BlockingNode", members="run"),
                *called(PARTISAN, "Channel Tls Admission Limits", members=""),
            ],
            "Receiving messages": [
                *returned(PARTISAN, "Inbox BlockingInbox Request Subscription Gap Overflow"),
                *returned(PARTISAN, "CallError RemoteRef", members=""),
            ],
            "Watching the membership": returned(
                PARTISAN,
                "Member Connection Changes Change ChangeKind NodeMonitor NodeDown NodeDownReason "
                "Monitor",
            ),
            "Discovering nodes": [
                *called(
                    DISCOVERY,
                    "ListSource FileSource DnsSource SrvSource KubernetesSource DiscoveryConfig",
                    members="",
                ),
                *called(DISCOVERY, "parse_source"),
            ],
            "Choosing a topology": [
                *returned(PARTISAN, "Manager", members=""),
                *called(
                    PARTISAN, "FullMesh HyParView ClientServer Static ScampV1 ScampV2", members=""
                ),
                *called(PARTISAN, "HyParViewConfig XBotConfig ScampConfig", members=""),
            ],
            "Tuning the protocol": [
                *called(PARTISAN, "ProtocolConfig"),
                *called(
                    PARTISAN,
                    "DetectionConfig DeliveryConfig PlumtreeConfig RelayConfig CausalConfig",
                    members="",
                ),
            ],
            "Injecting faults": [
                *called(f"{PARTISAN}.faults", "Faults", members="from_file from_table"),
                *called(f"{PARTISAN}.faults", "Fault FaultKind", members=""),
            ],
        },
    ),
    "partisan-simulator": Page(
        "Cluster simulator",
        "cluster",
        SIMULATOR,
        {
            "Simulating a network": [
                *called(
                    SIMULATOR,
                    "Network",
                    members="start crash stop partition heal stall cut harm run digest",
                ),
                *called(SIMULATOR, "NetworkConditions run_schedule"),
                *returned(SIMULATOR, "SimulatedNode Outcome"),
            ],
            "Writing a scenario": called(f"{SIMULATOR}.scenario", "Scenario Overlay Tree"),
        },
    ),
    "erlang": Page(
        "Erlang terms",
        None,
        ERLANG,
        {
            "Encoding and decoding": called(ERLANG, "encode decode Limits"),
            "Representing terms": called(
                ERLANG, "Term Atom TermMap Pid Port Reference ImproperList BitString Export Fun"
            ),
            "Comparing terms": called(ERLANG, "same compare order_key"),
        },
    ),
    "beam": Page(
        "BEAM observer",
        "beam",
        BEAM,
        {
            "Observing a node": [
                *called(BEAM, "connect through"),
                *returned(BEAM, "Node SeenEvent"),
                *returned(BEAM, "Observation", members="counts"),
                *called(BEAM, "Progress"),
            ]
        },
    ),
    "gateway": Page(
        "Gateway",
        "gateway",
        "heliograph.apps.gateway",
        {
            "Running a gateway in your program": [
                *called("heliograph.apps.gateway", "load"),
                *returned("heliograph.apps.gateway", "GatewayConfig", members=""),
                *called(
                    "heliograph.apps.gateway",
                    "Gateway",
                    members="run stop reload health_port page_port listen_addrs",
                ),
            ],
            "Diagnosing a gateway": [
                *called("heliograph.apps.doctor", "examine"),
                *returned("heliograph.apps.doctor", "Finding", members=""),
            ],
        },
    ),
    "extending": Page(
        "Custom codecs and overlays",
        None,
        None,
        {
            "Writing a Modbus codec": [
                *returned(f"{MODBOSS}.codecs", "Codec", members="encode decode"),
                *returned(f"{MODBOSS}.codecs", "RegisterCodec", members="to_bytes from_bytes"),
                *returned(MODBOSS, "Metadata"),
                *called(f"{MODBOSS}.codecs", "codec"),
                *called(MODBOSS, "CodecError CodecInputError"),
            ],
            "Writing a discovery source": called(DISCOVERY, "Source Found"),
            "Writing a broadcast handler": called(PARTISAN, "BroadcastHandler"),
            "Writing an overlay": [
                *called(PARTISAN, "CustomOverlay", members=""),
                *called(OVERLAY, "Overlay"),
                *called(OVERLAY, "Custom", members="of"),
                *called(f"{PARTISAN}.wire", "NodeSpec", members="term parse"),
                *called(f"{PARTISAN}.wire", "ListenAddr ChannelSpec", members=""),
                *returned(f"{PARTISAN}.wire", "Message", members=""),
            ],
            "An overlay's inputs": called(
                OVERLAY, "Input Start Join Leave Met Received Lost Peeked Fired"
            ),
            "An overlay's effects": called(
                OVERLAY,
                "Effect Send Connect Peek Hangup Check NeighborUp NeighborDown SetTimer "
                "CancelTimer Left Dropped",
            ),
        },
    ),
}
