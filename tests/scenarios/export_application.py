# SPDX-License-Identifier: Apache-2.0
"""The application of the export scenarios, which records what each destination should receive.

The sources of telemetry are `shop` (the application's catalog), `bank` (a catalog that is loaded
late), `mailer` (a standalone module), `misc` (no catalog), `api` (the OpenTelemetry API and
`logging`) and `prom` (prometheus_client).

The bridges are `one` and `two` (each with its own collector), `private` (a second dispatcher, which
exports to collector one) and `sdk` (`instrument` with the application's tracer provider).
"""

from __future__ import annotations

import importlib
import itertools
import logging
import multiprocessing
import os
import signal
import sys
import threading
import traceback
from collections import Counter
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path

import prometheus_client
from opentelemetry import metrics, trace
from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

import heliograph
from heliograph import catalog, otel
from heliograph.store import DiskBuffer
from tests.scenarios.export_ledger import COLLECTORS, SLOW
from tests.support.timeouts import WAIT_TIMEOUT_S

FORK = multiprocessing.get_context("fork")
CATALOG_TEMPLATE = """
catalog: NAME
version: 1.0.0
brief: A test
exceptions: class
fields:
  item: {type: string, brief: Item, cardinality: high}
  owner: {type: string, brief: Owner, sensitivity: sensitive}
  NAME_user: {type: string, brief: User, sensitivity: sensitive, context: local}
events:
  NAME.done: {brief: Done, metadata: [item, owner]}
spans:
  NAME.work: {brief: Work, metadata: [item, owner]}
metrics:
  NAME.tally: {brief: Tally, instrument: counter, event: NAME.done}
"""


class LedgerProcessor(SpanProcessor):
    def __init__(self, ledger):
        self._ledger = ledger

    def on_end(self, span):
        self._ledger.add_request("sdk", "traces", encode_spans([span]).SerializeToString())


class Application:
    """Runs steps in a process of its own, whose global state it changes freely."""

    def __init__(self, settings, ledger, urls, fault):
        self.settings = settings
        self.ledger = ledger
        self.urls = urls
        self.fault = fault
        self.bridges = {}
        self.automatic_bridges = set()
        self.bridges_with_listed_catalogs = set()
        self.shutdown_counts = Counter()
        self.loaded_catalogs = set()
        self.numbers = itertools.count()
        self.key_numbers = itertools.count(1)
        self.key = self.create_key()
        self.release = 0
        self.last_call = None
        self.tracer = trace.get_tracer("api")
        self.api_counter = metrics.get_meter("api").create_counter("api.tally")
        self.prometheus_counter = prometheus_client.Counter("prom_tally", "Tally")
        self.private_dispatcher = heliograph.Telemetry()
        self.tracer_provider = TracerProvider()
        self.tracer_provider.add_span_processor(LedgerProcessor(ledger))
        handler = logging.Handler()
        handler.emit = self.check_log_record
        logging.root.addHandler(handler)

    def run(self, steps, end="shutdown"):
        try:
            with ExitStack() as self.open_spans:
                for index, step in enumerate(steps):
                    self.ledger.add("step", step=repr(step))
                    self.later_steps = steps[index + 1 :]
                    getattr(self, f"do_{step.action}")(**step.options)
            # The final drop counts can only be read after an explicit shutdown.
            if end == "shutdown" or self.fault.status or "queue_size" in self.settings:
                for name in list(self.bridges):
                    self.do_shutdown(name)
            elif end == "sigterm":
                signal.raise_signal(signal.SIGTERM)
                threading.Event().wait()
        except Exception as error:  # noqa: BLE001 - it is the scenario's result
            invariant = f"unexpected-{type(error).__name__}"
            self.ledger.add_violation(invariant, traceback.format_exc()[-500:])

    def check_log_record(self, record):
        self.ledger.add("log", message=record.getMessage())
        if record.exc_info:
            example = f"{record.getMessage()} {record.exc_info[1]!r}"
            self.ledger.add_violation("exception-logged", example)

    # -- Life cycle -------------------------------------------------------------------------------

    def do_configure(self, name="one", version=1, auto=None, listed=False, busy=False):
        call = {"version": version, "auto": auto, "listed": listed}
        if name == "private":
            auto = False
        elif auto is None:
            auto = self.settings.get("auto", False)
        try:
            with self.emitting_thread() if busy and name in self.bridges else nullcontext():
                bridge = otel.configure(
                    self.urls[destination_of(name)],
                    headers={"version": str(version), "api-key": str(self.key_of(name))},
                    resource_attributes={
                        "service.version": str(self.release if name == "one" else 0)
                    },
                    auto_instrument=auto,
                    catalogs=os.environ["HELIOGRAPH_CATALOGS"] if listed else None,
                    **self.build_options(name),
                )
        except otel.ConfigurationError:
            # With other catalogs, a call isn't a replacement, and would export events twice.
            if name in self.bridges and listed != (name in self.bridges_with_listed_catalogs):
                return
            raise
        self.loaded_catalogs.add("shop")
        if name == "one":
            self.last_call = call
        if bridge is self.bridges.get(name):
            return
        self.retire(name)
        self.bridges[name] = bridge
        if auto:
            self.automatic_bridges.add(name)
        if listed:
            self.bridges_with_listed_catalogs.add(name)

    def do_rotate_key(self, old_key=200, busy=False, flush=False, release=False):
        """Replace bridge `one`, while its collector responds to the old key with `old_key`."""
        bridge = self.bridges.get("one")
        if bridge is None:
            return
        self.fault.old_key_status = old_key
        self.fault.old_key = self.key
        if flush:
            bridge.flush(0.1)
        if old_key == SLOW:
            bridge.exit_timeout = 0.05
        self.key = self.create_key()
        if release:
            self.release += 1
        self.do_configure(busy=busy, **self.last_call)
        self.fault.old_key = 0  # the parent of a forked child still uses that key

    def create_key(self):
        return os.getpid() * 100 + next(self.key_numbers)

    def key_of(self, name):
        return self.key if name == "one" else name

    def build_options(self, name):
        options = {
            "service_name": "shop",
            "undeclared": "export",
            "backoff": otel.Backoff(0.02, 0.05),
            "disabled_hooks": ["instrumentations", "existing_objects"],
        }
        for key in ("delay", "batch_size", "queue_size", "temporality"):
            if key in self.settings:
                options[key] = self.settings[key]
        if name == "private":
            options["telemetry"] = self.private_dispatcher
        if "tail_sampling" in self.settings:
            options["tail_sampling"] = otel.TailSampling(1.0, slow=5)
        if order := self.settings.get("disk_buffer"):
            journal = f"journal-{name}"
            options["disk_buffer"] = DiskBuffer(f"buffer-{name}", order=order, journal=journal)
        if "multiprocess" in self.settings and "temporality" not in self.settings:
            options["multiprocess_dir"] = f"metrics-{name}"
        return options

    def do_rejected_configure(self, name="one"):
        """Call `configure` with an invalid argument, which must not disturb the running bridge."""
        options = self.build_options(name) | {"catalogs": "missing.yaml"}
        with suppress(ValueError, LookupError, OSError):
            otel.configure(self.urls[destination_of(name)], **options)
            self.ledger.add_violation("invalid-call-accepted", name)

    def do_instrument(self):
        bridge = otel.instrument(tracer_provider=self.tracer_provider, signals=["traces"])
        self.bridges["sdk"] = bridge
        self.loaded_catalogs.add("shop")

    def do_shutdown(self, name="one"):
        if name in self.bridges:
            self.bridges[name].shutdown(self.flush_timeout())
            self.retire(name)
            self.shutdown_counts[name] += 1

    def retire(self, name):
        """Forget a bridge that has stopped, and record what it reports as dropped."""
        bridge = self.bridges.pop(name, None)
        if bridge is None:
            return
        self.automatic_bridges.discard(name)
        self.bridges_with_listed_catalogs.discard(name)
        to = destination_of(name)
        for signal_name, health in bridge.health().signals.items():
            for reason, count in health.dropped.items():
                self.ledger.add("dropped", to=to, signal=signal_name, reason=reason, count=count)

    def do_flush(self):
        for bridge in self.bridges.values():
            bridge.flush(self.flush_timeout())

    def flush_timeout(self):
        is_outage = self.fault.remaining > 5
        return 0.3 if is_outage else WAIT_TIMEOUT_S

    def do_drain(self):
        """Deliver what earlier processes have left in the disk buffers."""
        for name in (*COLLECTORS, "private"):
            if Path(f"buffer-{name}").exists():
                self.do_configure(name)
        self.do_flush()

    def do_fault(self, status=503, times=1):
        self.fault.status = status
        self.fault.remaining = times

    def do_fork(self, length=2, end="shutdown"):
        """Run the next steps in a child, before this process runs them too."""
        steps = [step for step in self.later_steps[:length] if step.action != "fork"]
        child = FORK.Process(target=self.run, args=(steps, end))
        child.start()
        child.join()

    def do_load_catalog(self, typed=False):
        if typed:
            importlib.import_module("bank_events")
        else:
            catalog.load(Path(os.environ["HELIOGRAPH_CATALOGS"]).with_name("bank.yaml"))
        self.loaded_catalogs.add("bank")

    def do_list_modules(self, path):
        Path(path).write_text(" ".join(sys.modules))

    # -- Telemetry --------------------------------------------------------------------------------

    def do_emit(self, source="shop", count=1, fail=False, bind=False, private=False):
        """Emit spans, each with a log record and, if the source has a counter, an increment."""
        if source == "prom" and not self.automatic_bridges:
            return  # a child that is forked before `configure` can't tell which counts it inherited
        if source == "mailer":
            importlib.import_module("mailer_events")
            self.loaded_catalogs.add("mailer")
        private = private and source in {"shop", "bank", "misc"} and "private" in self.bridges
        bound = {}
        if bind:
            bound = {f"{name}_user": self.secret(name, "bound") for name in self.loaded_catalogs}
        for _ in range(count):
            self.expect("metrics", source, private)
            self.ledger.add("incremented", source=source)
            with suppress(KeyError), heliograph.bind(**bound), self.work(source, private):
                if fail:
                    raise KeyError(self.secret(source, "exception"))

    @contextmanager
    def work(self, source, private):
        if source == "prom":
            self.prometheus_counter.inc()
            yield
            return
        owner = self.secret(source, "field")
        span_fields = {"item": self.expect("traces", source, private), "owner": owner}
        event_fields = {"item": self.expect("logs", source, private), "owner": owner}
        if source == "api":
            with self.tracer.start_as_current_span("work", attributes=span_fields):
                logging.getLogger("api").warning(event_fields["item"])
                self.api_counter.add(1)
                yield
        elif source == "mailer":
            mailer = sys.modules["mailer_events"]
            with mailer.WORK(**span_fields):
                mailer.DONE.execute({}, event_fields)
                yield
        else:
            dispatcher = self.private_dispatcher if private else heliograph
            with dispatcher.span(f"{source}.work", span_fields):
                dispatcher.execute(f"{source}.done", {}, event_fields)
                yield

    def do_open_span(self, source="shop"):
        """Keep a span open around all later steps."""
        label = self.create_label("traces", source)
        shutdowns_at_start = {name: self.shutdown_counts[name] for name in self.bridges}

        @self.open_spans.callback
        def expect_span():
            for name in (*COLLECTORS, "sdk"):
                ran_throughout = shutdowns_at_start.get(name) == self.shutdown_counts[name]
                self.record(name, "traces", source, label, ran_throughout and source != "api")

        if source == "api":
            span = self.tracer.start_as_current_span("outer", attributes={"item": label})
        else:
            fields = {"item": label, "owner": self.secret(source, "field")}
            span = heliograph.span(f"{source}.work", fields)
        self.open_spans.enter_context(span)

    @contextmanager
    def emitting_thread(self):
        def emit():
            for _ in range(200):
                if not done.wait(0.001):
                    self.do_emit("shop")

        done = threading.Event()
        thread = threading.Thread(target=emit)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def secret(self, source, location):
        """Return a value that must not be exported, if the source's catalog has been loaded."""
        return f"SECRET_{source}-{location}_" if source in self.loaded_catalogs else "public"

    def create_label(self, signal_name, source):
        return f"<{signal_name} {source} {os.getpid()}.{next(self.numbers)}>"

    def expect(self, signal_name, source, private):
        """Return the label for a new item, and record the bridges that must or may export it."""
        label = self.create_label(signal_name, source)
        for name in self.bridges:
            if (name == "private") != private or (name == "sdk" and signal_name != "traces"):
                continue
            if source in {"api", "prom"}:
                # With several automatic bridges, any one of them may export it.
                is_required = self.automatic_bridges == {name}
            else:
                is_required = source != "mailer" or name not in self.bridges_with_listed_catalogs
            self.record(name, signal_name, source, label, is_required)
        return label

    def record(self, name, signal_name, source, label, is_required):
        self.ledger.add(
            "emitted",
            to=destination_of(name),
            signal=signal_name,
            source=source,
            label=label,
            is_required=is_required,
        )


def destination_of(bridge_name):
    return "one" if bridge_name == "private" else bridge_name
