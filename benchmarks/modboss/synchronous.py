# SPDX-License-Identifier: Apache-2.0
"""Measure `Device.read` and `Device.write`, compared with pymodbus's synchronous client.

Each client has its own loopback TCP connection to the minimal server in `server`. The baselines
convert between registers and named values too, so that both sides do the same job. Every case has
a row for its latency, which includes the server's share, and one for the CPU time of all threads.

The rows marked "with configure()" also record spans and metrics, as in `reading`. Those marked
"exported" send them to a receiver on the loopback interface, on both sides.
"""

from __future__ import annotations

import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from itertools import repeat
from typing import TYPE_CHECKING, Any

from pymodbus.client import ModbusTcpClient

from benchmarks.harness import Baseline, Case, compared, measure
from benchmarks.modboss.reading import HandInstrumentedRead, exporting
from benchmarks.modboss.server import serving
from benchmarks.otel import metrics
from benchmarks.otel.discarding_receiver import discarding_receiver
from benchmarks.otel.export import SdkExport, configured, then_flush
from benchmarks.otel.yardstick import SCOPE, tracer_provider
from heliograph.modboss import Device, Schema, Tcp

if TYPE_CHECKING:
    from opentelemetry.metrics import Meter
    from opentelemetry.trace import Tracer

    from benchmarks.harness import Effort, Row, Side

__all__ = ["rows"]

CALLS_PER_ROUND = 300
THREADS = 3
WARM_UP_CALLS = 10  # a connection's first requests run on the background loop
NAMES = [f"register_{address}" for address in range(50)]
BY_HAND = "raw pymodbus with hand-written OpenTelemetry"
UINT16 = ModbusTcpClient.DATATYPE.UINT16


def rows(effort: Effort) -> Iterator[Row]:
    """Measure reads and writes without telemetry, and then a read with it."""
    common = {"type": "holding_register", "codec": "uint16", "mode": "rw"}
    mappings = [{"name": name, "address": address, **common} for address, name in enumerate(NAMES)]
    with (
        serving() as [port],
        Device(Schema.from_mappings("Registers", mappings), Tcp("127.0.0.1", port)) as device,
        ModbusTcpClient("127.0.0.1", port=port) as client,
    ):
        yield from _plain_rows(device, client, effort)
        yield from _daemon_rows(device, client, effort)
        yield from _telemetry_rows(device, client, effort)


def _plain_rows(device: Device[Any], client: ModbusTcpClient, effort: Effort) -> Iterator[Row]:
    for size, names, max_ratio in (("1 mapping", NAMES[0], 0.9), ("50 mappings", NAMES, 0.5)):
        ours = _repeated(partial(device.read, names))
        theirs = _repeated(partial(_read, client, names))
        baseline = Baseline("pymodbus with decoding", theirs, None)
        yield from _compare(f"sync read {size}", ours, baseline, max_ratio, effort)
    for size, count, max_ratio in (("1 mapping", 1, 1.0), ("50 mappings", 50, 1.0)):
        values = dict.fromkeys(NAMES[:count], 7)
        ours = _repeated(partial(device.write, values))
        theirs = _repeated(partial(_write, client, values))
        baseline = Baseline("pymodbus with encoding", theirs, None)
        yield from _compare(f"sync write {size}", ours, baseline, max_ratio, effort)


def _daemon_rows(device: Device[Any], client: ModbusTcpClient, effort: Effort) -> Iterator[Row]:
    ours = _repeated(partial(device.read, NAMES[0]))
    baseline = Baseline("pymodbus with decoding", _repeated(partial(_read, client, NAMES[0])), None)
    previous = signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        yield from _compare("sync read with a SIGTERM handler", ours, baseline, 0.95, effort)
    finally:
        signal.signal(signal.SIGTERM, previous)
    lock = threading.Lock()

    def read_with_lock() -> None:
        with lock:
            _read(client, NAMES[0])

    baseline = Baseline("pymodbus with decoding", _in_threads(_repeated(read_with_lock)), None)
    yield from _compare(f"sync read in {THREADS} threads", _in_threads(ours), baseline, 1.5, effort)


def _telemetry_rows(device: Device[Any], client: ModbusTcpClient, effort: Effort) -> Iterator[Row]:
    case = "sync read 1 mapping with configure()"
    ours = _repeated(partial(device.read, NAMES[0]))
    with exporting():
        tracer = tracer_provider().get_tracer(*SCOPE)
        theirs = _instrument_by_hand(client, tracer, metrics.provider().get_meter(*SCOPE))
        yield from _compare(case, ours, Baseline(BY_HAND, theirs, 1.0), None, effort)
    with (
        discarding_receiver() as endpoint,
        configured(endpoint) as flush,
        closing(SdkExport(endpoint)) as sdk,
    ):
        theirs = then_flush(_instrument_by_hand(client, sdk.tracer, sdk.meter), sdk.flush)
        baseline = Baseline(f"{BY_HAND}, exported", theirs, 1.0)
        yield from _compare(f"{case}, exported", then_flush(ours, flush), baseline, 0.35, effort)


def _compare(
    case: str, ours: Side, baseline: Baseline, max_cpu_ratio: float | None, effort: Effort
) -> Iterator[Row]:
    """Yield the rows for a case's latency and for its CPU time."""
    ours(WARM_UP_CALLS)
    yield from measure(Case(case, ours, [baseline], times=CALLS_PER_ROUND), effort)
    times = effort.times(CALLS_PER_ROUND)
    our_ns: list[float] = []
    their_ns: list[float] = []
    for _ in range(effort.rounds):
        for side, results in ((ours, our_ns), (baseline.side, their_ns)):
            start_ns = time.process_time_ns()
            side(times)
            results.append((time.process_time_ns() - start_ns) / times)
    yield compared(f"{case}: CPU time", our_ns, baseline.name, their_ns, max_cpu_ratio)


def _repeated(call: Callable[[], object]) -> Side:
    def run(times: int) -> None:
        for _ in repeat(None, times):
            call()

    return run


def _in_threads(side: Side) -> Side:
    def run(times: int) -> None:
        shares = [len(range(index, times, THREADS)) for index in range(THREADS)]
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(side, shares))

    return run


def _read(client: ModbusTcpClient, names: str | list[str]) -> object:
    """Read with pymodbus, and return the same as `Device.read`."""
    count = 1 if isinstance(names, str) else len(names)
    response = client.read_holding_registers(0, count=count, device_id=1)
    values: Any = client.convert_from_registers(response.registers, UINT16)
    return values if isinstance(names, str) else dict(zip(names, values, strict=True))


def _write(client: ModbusTcpClient, values: dict[str, int]) -> None:
    registers = client.convert_to_registers(list(values.values()), UINT16)
    if len(registers) == 1:
        response = client.write_register(0, registers[0], device_id=1)
    else:
        response = client.write_registers(0, registers, device_id=1)
    assert not response.isError()


def _instrument_by_hand(client: ModbusTcpClient, tracer: Tracer, meter: Meter) -> Side:
    """Return a side that reads one value, with the spans and metrics that heliograph records."""

    async def read_without_suspending() -> object:
        return _read(client, NAMES[0])

    by_hand = HandInstrumentedRead(read_without_suspending, NAMES[:1], tracer, meter)
    return _repeated(lambda: next(by_hand.read().__await__(), None))
