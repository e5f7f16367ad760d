# SPDX-License-Identifier: Apache-2.0
"""Many clients of one device that takes one connection: `python -m benchmarks.gateway.sharing`.

They read it through a gateway, and then through modbus-proxy, which must be installed. The device
needs 50 ms for an answer. Exits with 1 if the gateway misses a threshold.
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
from heliograph.apps.free_ports import reserve_ports

ANSWER = 0.05
"""Seconds that the device needs."""
PERIOD = 0.2
"""Seconds between two requests of a client."""
REGISTERS = 8
THRESHOLDS = {"p50": 2.0, "failed": 0, "more": 2.0}
"""Milliseconds for half of the answers; failures; requests a second more at the device."""

DEVICE_FILE = "schema: Inverter\ninput_registers: {values: {address: 0, count: 8, codec: raw}}\n"


class Device:
    """Answers all reads, on one connection at a time."""

    def __init__(self) -> None:
        self.requests = 0
        self._connected = False

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer a client, unless there is one."""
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
                await asyncio.sleep(ANSWER)
                head = struct.pack(">HHHBBB", number, 0, 3 + 2 * size, unit, function, 2 * size)
                writer.write(head + bytes(2 * size))
        except (OSError, EOFError):
            pass
        finally:
            self._connected = False
            writer.close()


async def read(port: int, until: float, delay: float) -> tuple[list[float], int]:
    """Be one client; give the milliseconds of its answers, and how many requests failed."""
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
        except (OSError, EOFError):
            failed += 1
            break
        await asyncio.sleep(PERIOD)
    writer.close()
    return found, failed


async def through(
    command: Sequence[str], port: int, device: Device, clients: int, seconds: float
) -> dict[str, float]:
    """Measure with a program that stands between the clients and the device."""
    program = await asyncio.create_subprocess_exec(*command, stdout=DEVNULL, stderr=DEVNULL)
    try:
        async with asyncio.timeout(60):
            while not await _listens(port):  # noqa: ASYNC110 - of another process
                await asyncio.sleep(0.1)
        await asyncio.sleep(3)
        before = device.requests
        await asyncio.sleep(seconds / 2)
        alone = (device.requests - before) / (seconds / 2)
        before, began = device.requests, perf_counter()
        delays = (PERIOD * each / clients for each in range(clients))
        tasks = [read(port, began + seconds, delay) for delay in delays]
        results = await asyncio.gather(*tasks)
        rate = (device.requests - before) / (perf_counter() - began)
        if program.returncode is not None or not rate:
            raise RuntimeError(f"{command[0]} did not answer the clients")
    finally:
        program.terminate()
        await program.wait()
    times = sorted(each for found, _ in results for each in found)
    return {
        "clients": clients,
        "answers": len(times),
        "failed": sum(failed for _, failed in results),
        "p50": median(times),
        "p95": quantiles(times, n=20)[-1],
        "alone": alone,
        "more": rate - alone,
    }


async def _listens(port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return False
    writer.close()
    return True


async def measure(folder: Path, clients: int, seconds: float) -> dict[str, dict[str, float]]:
    """Measure both programs, one after the other."""
    found = {}
    for name in ("heliograph gateway", "modbus-proxy"):
        device = Device()
        serving = await asyncio.start_server(device.serve, "127.0.0.1", 0)
        # At a fixed port, another program might answer in place of the measured one.
        async with serving as server:
            with reserve_ports(1) as [port]:
                address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
                command = [str(Path(sys.executable).with_name("modbus-proxy"))]
                command += ["--bind", f"127.0.0.1:{port}", "--modbus", f"tcp://{address}"]
                if name != "modbus-proxy":
                    (folder / "inverter.yaml").write_text(DEVICE_FILE)
                    entry = {
                        "address": f"tcp://{address}",
                        "schema": "inverter.yaml",
                        "serve": [{"listen": f"127.0.0.1:{port}"}],
                    }
                    file = folder / "gateway.yaml"
                    file.write_text(json.dumps({"devices": {"inverter": entry}}))
                    command = [sys.executable, "-m", "heliograph", "gateway", str(file)]
                found[name] = await through(command, port, device, clients, seconds)
    return found


def lines(found: dict[str, dict[str, float]]) -> Iterator[str]:
    """Make a table of Markdown."""
    yield "| through | clients | answers | failed | half within | 95 % within | requests a second |"
    yield "| --- | ---: | ---: | ---: | ---: | ---: | ---: |"
    for name, each in found.items():
        yield (
            f"| {name} | {each['clients']} | {each['answers']} | {each['failed']} | "
            f"{each['p50']:.1f} ms | {each['p95']:.1f} ms | "
            f"{each['alone']:.1f}, and {each['more']:.1f} more |"
        )


def main(arguments: list[str] | None = None) -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway.sharing")
    parser.add_argument("--clients", type=int, default=25, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=20.0, help="default: %(default)s")
    options = parser.parse_args(arguments)
    others = Others()
    with tempfile.TemporaryDirectory() as folder:
        found = asyncio.run(measure(Path(folder), options.clients, options.seconds))
    print("\n".join(lines(found)))
    print(f"\n{', '.join(f'{name} {each}' for name, each in machine('pymodbus').items())}")
    print(f"Other programs had {percent(others.share())} of the processors.")
    ours = found["heliograph gateway"]
    missed = [name for name, threshold in THRESHOLDS.items() if ours[name] > threshold]
    print(f"missed: {', '.join(missed)}" if missed else "all thresholds are met")
    return bool(missed)


if __name__ == "__main__":
    sys.exit(main())
