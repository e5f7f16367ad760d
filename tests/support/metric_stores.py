# SPDX-License-Identifier: Apache-2.0
"""Runs Prometheus or VictoriaMetrics, and fills it with past samples by remote write.

Unlike the import formats, remote write can carry staleness markers and native histograms.
"""

import json
import struct
import subprocess
import time
import urllib.error
import urllib.request
from contextlib import contextmanager
from urllib.parse import urlencode

from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

STORES = ("prometheus", "victoria-metrics")
STALE = "stale"
_STALE_NAN = struct.pack("<Q", 0x7FF0000000000002)
_SERIES_PER_REQUEST = 2000


class NativeHistogram(int):
    """A sample with this many observations of zero."""


def _varint(number):
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


def _integer_field(number, value):
    return _varint(number << 3) + _varint(value)


def _bytes_field(number, content):
    return _varint(number << 3 | 2) + _varint(len(content)) + content


def _encode_sample(time_ms, value):
    if isinstance(value, NativeHistogram):
        counts = _integer_field(1, value) + _integer_field(6, value)
        return _bytes_field(4, counts + _integer_field(15, time_ms))
    double = _STALE_NAN if value == STALE else struct.pack("<d", value)
    return _bytes_field(2, b"\x09" + double + _integer_field(2, time_ms))


def _frame_as_snappy(content):
    """Return a Snappy block that consists of one uncompressed literal."""
    return _varint(len(content)) + b"\xfc" + struct.pack("<I", len(content) - 1) + content


class MetricStore:
    """A running database. Times are in minutes since `start_s`, and samples may span an hour."""

    def __init__(self, name, url):
        self.name = name
        self.url = url
        self.start_s = (int(time.time()) // 3600 - 2) * 3600
        # At exactly midnight UTC, VictoriaMetrics doesn't find a series that starts at that time.
        if self.start_s % 86400 == 0:
            self.start_s -= 2 * 3600

    def _post(self, path, body=None):
        request = urllib.request.Request(self.url + path, body)
        if path.endswith("/write"):
            request.add_header("Content-Type", "application/x-protobuf")
        try:
            with urllib.request.urlopen(request, timeout=4 * WAIT_TIMEOUT_S) as response:
                return response.read()
        except urllib.error.HTTPError as error:
            with error:
                raise OSError(error.read().decode()[-1000:]) from None

    def is_ready(self):
        try:
            return bool(self.query("vector(1)", 0))
        except OSError:
            return False

    def write(self, series):
        """Store pairs of labels and of values by minute."""
        messages = []
        for labels, values in series:
            parts = [
                _bytes_field(1, _bytes_field(1, name.encode()) + _bytes_field(2, value.encode()))
                for name, value in sorted(labels.items())
                if value
            ]
            for minute, value in sorted(values.items()):
                parts.append(_encode_sample(round((self.start_s + minute * 60) * 1000), value))
            messages.append(_bytes_field(1, b"".join(parts)))
        for start in range(0, len(messages), _SERIES_PER_REQUEST):
            batch = b"".join(messages[start : start + _SERIES_PER_REQUEST])
            self._post("/api/v1/write", _frame_as_snappy(batch))
        if self.name == "victoria-metrics":
            self._post("/internal/force_flush")

    def _results(self, path, **parameters):
        return json.loads(self._post(path, urlencode(parameters, doseq=True).encode()))["data"][
            "result"
        ]

    def query(self, query, minute, **parameters):
        """Return the labels and the value of each series."""
        time_s = self.start_s + minute * 60
        results = self._results("/api/v1/query", query=query, time=time_s, **parameters)
        return [(result["metric"], float(result["value"][1])) for result in results]

    def query_range(self, query, first_minute, last_minute, step_s=60):
        """Return the labels of each series, and its values by minute."""
        start_s = self.start_s + first_minute * 60
        end_s = self.start_s + last_minute * 60
        results = self._results(
            "/api/v1/query_range", query=query, start=start_s, end=end_s, step=step_s, nocache=1
        )
        return [
            (
                result["metric"],
                {(time_s - self.start_s) / 60: float(value) for time_s, value in result["values"]},
            )
            for result in results
        ]


@contextmanager
def run_store(executable, directory, *extra_options):
    """Start one of `STORES` with its default limits, and yield a `MetricStore`."""
    address = f"127.0.0.1:{free_port()}"
    if executable.name == "prometheus":
        (directory / "prometheus.yml").write_text("{}")
        options = [
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=prometheus",
            "--web.enable-remote-write-receiver",
            "--enable-feature=native-histograms",
            f"--web.listen-address={address}",
        ]
    else:
        options = [
            "-storageDataPath=victoria",
            "-search.disableCache",
            f"-httpListenAddr={address}",
        ]
    store = MetricStore(executable.name, f"http://{address}")
    command = [executable, *options, *extra_options]
    with subprocess.Popen(command, cwd=directory, stderr=subprocess.DEVNULL) as process:
        try:
            wait_until(store.is_ready, process=process)
            yield store
        finally:
            process.kill()
