# SPDX-License-Identifier: Apache-2.0
"""Runs examples/incidents, and observes it as an operator would."""

import subprocess
import sys
from contextlib import ExitStack, contextmanager

from benchmarks.gateway.database import Database
from tests.incidents.backends import EXAMPLE, run_prometheus, run_vmalert, write_rules
from tests.support.collectors import FakeCollector
from tests.support.ports import free_port
from tests.support.processes import clean_environment
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

ALERT_TIMEOUT_S = WAIT_TIMEOUT_S + 45  # an alert's window and hold have to pass


class RunningPlant:
    """The example, which is scraped by Prometheus and pushes to VictoriaMetrics and a receiver.

    Its processes run until `stack` is closed.
    """

    def __init__(self, stack: ExitStack, directory, foreign_tool):
        foreign_tool("victoria-metrics", "victoria-metrics")
        vmalert = foreign_tool("vmalert", "victoria-metrics")
        prometheus = foreign_tool("prometheus", "prometheus")
        self.modbus_port = free_port()
        metrics_ports = [free_port() for _ in range(3)]
        rules = write_rules(directory)

        self._receiver_port = free_port()
        self._receivers = [FakeCollector(self._receiver_port)]
        stack.callback(self._stop_receiver)
        flags = ["-opentelemetry.usePrometheusNaming", "-search.latencyOffset=3s"]
        self._database = stack.enter_context(Database(directory / "victoria-metrics", *flags))
        self.scraped = stack.enter_context(
            run_prometheus(prometheus, directory, rules, metrics_ports)
        )
        self.pushed = stack.enter_context(run_vmalert(vmalert, directory, rules, self._database))
        self.backends = [self.scraped, self.pushed]

        self._output = directory / "plant.log"
        self._process = self._start_example(metrics_ports)
        stack.callback(self.quit)

    def _start_example(self, metrics_ports):
        command = [
            sys.executable,
            EXAMPLE / "run_plant.py",
            f"--modbus-port={self.modbus_port}",
            f"--cluster-port={free_port()}",
            "--metrics-ports",
            *map(str, metrics_ports),
        ]
        environment = clean_environment(
            OTEL_EXPORTER_OTLP_ENDPOINT=self._receivers[0].http,
            OTEL_EXPORTER_OTLP_METRICS_ENDPOINT=f"{self._database.endpoint}/v1/metrics",
            OTEL_METRIC_EXPORT_INTERVAL="1000",
            OTEL_BSP_SCHEDULE_DELAY="1000",
            PYTHONUNBUFFERED="1",
        )
        with self._output.open("a") as output:
            return subprocess.Popen(
                command,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                text=True,
            )

    def _stop_receiver(self):
        self._receivers[-1].close()

    def enter(self, command):
        """Type a command."""
        print(command, file=self._process.stdin, flush=True)

    def quit(self):
        """Shut down the example, and return its output."""
        if self._process.returncode is None:
            try:
                self._process.communicate("quit\n", WAIT_TIMEOUT_S)
            finally:
                self._process.kill()  # closes the nodes' standard input, so they exit too
        return self._output.read_text()

    @contextmanager
    def incident(self, name):
        """Trigger an incident. After the block, repair it and wait until all alerts are clear."""
        self.enter(name)
        yield
        self.enter("repair")
        self.wait_in_both(lambda backend: not backend.firing())

    @contextmanager
    def collector_outage(self):
        """Stop both OTLP endpoints during the block."""
        self._database.stop()
        self._stop_receiver()
        yield
        self._database.start()
        self._receivers.append(FakeCollector(self._receiver_port))

    def spans(self, name, status=None):
        """Return the received spans with this name and status, without those that were resent."""
        spans = {span.span_id: span for receiver in self._receivers for span in receiver.spans}
        return [
            span for span in spans.values() if span.name == name and status in {None, span.status}
        ]

    def logs(self, *terms):
        """Return the log records whose body contains all terms, as a text search would."""
        logs = [log for receiver in self._receivers for log in receiver.logs]
        return [log for log in logs if all(term in (log.body or "") for term in terms)]

    def wait_until(self, condition):
        """Wait until `condition` returns a true value, and return that."""
        return wait_until(condition, timeout=ALERT_TIMEOUT_S, interval=0.5, describe=self._describe)

    def wait_in_both(self, condition):
        """Wait until `condition(backend)` has been true for each backend."""
        pending = list(self.backends)

        def check_pending():
            pending[:] = [backend for backend in pending if not condition(backend)]
            return not pending

        self.wait_until(check_pending)

    def wait_for_alert(self, **labels):
        """Wait until an alert with these labels fires in each backend."""
        self.wait_in_both(
            lambda backend: any(labels.items() <= alert.items() for alert in backend.firing())
        )

    def _describe(self):
        firing = {backend.name: backend.firing() for backend in self.backends}
        return f"firing: {firing}\n{self._output.read_text()}"
