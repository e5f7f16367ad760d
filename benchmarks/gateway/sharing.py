# SPDX-License-Identifier: Apache-2.0
"""Benchmark the gateway as a Modbus proxy: `python -m benchmarks.gateway.sharing`.

Many clients share one simulated device, which accepts a single connection and takes 50 ms to
respond. Each client reads the same eight registers and waits 200 ms between requests. The clients
connect first through a gateway and then through modbus-proxy, which must be installed. The results
are the clients' latency and the request rate at the device, without and with clients. The exit
status is 1 if the gateway misses a threshold.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import struct
import sys
import tempfile
from asyncio.subprocess import DEVNULL
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path
from statistics import median, quantiles
from time import perf_counter

from benchmarks.harness import machine
from benchmarks.others import Others, percent
from heliograph.apps._free_ports import reserve_ports

DEVICE_LATENCY_S = 0.05
CLIENT_DELAY_S = 0.2
"""How long a client waits between a response and its next request."""
REGISTERS = 8
THRESHOLDS = {"p50": 2.0, "failed": 0, "extra_rate": 2.0}
"""Maximum median latency in ms, failed requests, and extra requests per second at the device."""

SCHEMA = "schema: Inverter\ninput_registers: {values: {address: 0, count: 8, codec: raw}}\n"


class Device:
    """A slow Modbus TCP device that accepts one connection at a time."""

    def __init__(self) -> None:
        self.requests = 0
        self._connected = False

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve a connection, or close it if another client is already connected."""
        if self._connected:
            writer.close()
            return
        self._connected = True
        try:
            while True:
                number, _, _, unit, function, _, size = struct.unpack(
                    ">HHHBBHH", await reader.readexactly(12)
                )
                self.requests += 1
                await asyncio.sleep(DEVICE_LATENCY_S)
                head = struct.pack(">HHHBBB", number, 0, 3 + 2 * size, unit, function, 2 * size)
                writer.write(head + bytes(2 * size))
        except OSError, EOFError:
            pass
        finally:
            self._connected = False
            writer.close()


async def run_client(port: int, until: float, delay: float) -> tuple[list[float], int]:
    """Run one client. Return its latencies in milliseconds and the number of failed requests."""
    await asyncio.sleep(delay)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    found, failed = list[float](), 0
    for number in count(1):
        began = perf_counter()
        if began >= until:
            break
        writer.write(struct.pack(">HHHBBHH", number & 0xFFFF, 0, 6, 1, 4, 0, REGISTERS))
        try:
            async with asyncio.timeout(3):
                head = await reader.readexactly(9)
                if head[7] == 4:
                    await reader.readexactly(head[8])
                    found.append(1000 * (perf_counter() - began))
                else:
                    failed += 1
        except OSError, EOFError:
            failed += 1
            break
        await asyncio.sleep(CLIENT_DELAY_S)
    writer.close()
    return found, failed


async def measure_proxy(
    command: Sequence[str], port: int, device: Device, clients: int, seconds: float
) -> dict[str, float]:
    """Start a proxy with `command`, and measure it without and then with clients."""
    proxy = await asyncio.create_subprocess_exec(*command, stdout=DEVNULL, stderr=DEVNULL)
    try:
        async with asyncio.timeout(60):
            while not await _is_listening(port):  # noqa: ASYNC110 - polls another process
                await asyncio.sleep(0.1)
        await asyncio.sleep(3)
        before = device.requests
        await asyncio.sleep(seconds / 2)
        idle_rate = (device.requests - before) / (seconds / 2)
        before, began = device.requests, perf_counter()
        delays = (CLIENT_DELAY_S * each / clients for each in range(clients))
        tasks = [run_client(port, began + seconds, delay) for delay in delays]
        results = await asyncio.gather(*tasks)
        rate = (device.requests - before) / (perf_counter() - began)
        if proxy.returncode is not None or not rate:
            raise RuntimeError(f"{command[0]} exited or sent no requests to the device")
    finally:
        proxy.terminate()
        await proxy.wait()
    times = sorted(each for found, _ in results for each in found)
    return {
        "clients": clients,
        "responses": len(times),
        "failed": sum(failed for _, failed in results),
        "p50": median(times),
        "p95": quantiles(times, n=20)[-1],
        "idle_rate": idle_rate,
        "extra_rate": rate - idle_rate,
    }


async def _is_listening(port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return False
    writer.close()
    return True


async def measure(folder: Path, clients: int, seconds: float) -> dict[str, dict[str, float]]:
    """Measure the gateway and then modbus-proxy, and return the results by name."""
    found = {}
    for name in ("heliograph gateway", "modbus-proxy"):
        device = Device()
        serving = await asyncio.start_server(device.serve, "127.0.0.1", 0)
        # Use a free port, because an unrelated process might be listening on a fixed one.
        async with serving as server:
            with reserve_ports(1) as [port]:
                address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
                command = [str(Path(sys.executable).with_name("modbus-proxy"))]
                command += ["--bind", f"127.0.0.1:{port}", "--modbus", f"tcp://{address}"]
                if name != "modbus-proxy":
                    (folder / "inverter.yaml").write_text(SCHEMA)
                    entry = {
                        "address": f"tcp://{address}",
                        "schema": "inverter.yaml",
                        "serve": [{"listen": f"127.0.0.1:{port}"}],
                    }
                    file = folder / "gateway.yaml"
                    file.write_text(json.dumps({"devices": {"inverter": entry}}))
                    command = [sys.executable, "-m", "heliograph", "gateway", str(file)]
                found[name] = await measure_proxy(command, port, device, clients, seconds)
    return found


def lines(found: dict[str, dict[str, float]]) -> Iterator[str]:
    """Yield the lines of a Markdown table of the results."""
    yield "| proxy | clients | responses | failed | p50 | p95 | device requests/s |"
    yield "| --- | ---: | ---: | ---: | ---: | ---: | ---: |"
    for name, each in found.items():
        yield (
            f"| {name} | {each['clients']} | {each['responses']} | {each['failed']} | "
            f"{each['p50']:.1f} ms | {each['p95']:.1f} ms | "
            f"{each['idle_rate']:.1f} idle, {each['extra_rate']:+.1f} with clients |"
        )


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark, print the results and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway.sharing")
    parser.add_argument("--clients", type=int, default=25, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=20.0, help="default: %(default)s")
    options = parser.parse_args(arguments)
    others = Others()
    with tempfile.TemporaryDirectory() as folder:
        found = asyncio.run(measure(Path(folder), options.clients, options.seconds))
    print("\n".join(lines(found)))
    print(f"\n{', '.join(f'{name} {each}' for name, each in machine('pymodbus').items())}")
    print(f"CPU used by other processes: {percent(others.share())}")
    ours = found["heliograph gateway"]
    missed = [name for name, threshold in THRESHOLDS.items() if ours[name] > threshold]
    print(f"missed: {', '.join(missed)}" if missed else "all thresholds are met")
    return bool(missed)


if __name__ == "__main__":
    sys.exit(main())
