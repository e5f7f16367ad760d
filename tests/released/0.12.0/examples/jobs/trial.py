# SPDX-License-Identifier: Apache-2.0
"""Test the job queue: kill some workers, let others leave, and count the results.

    python trial.py 60        # seconds

It starts the dispatcher and three workers of jobs.py as processes. At the end it prints how many
jobs were submitted, how many were lost, and which ran twice.
"""

from __future__ import annotations

import random
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

JOBS = [sys.executable, str(Path(__file__).with_name("jobs.py"))]
CHURN_INTERVAL_S = 4.0  # between kills or departures; starting a worker takes about 1 s
MAX_PENDING_JOBS = 200


def free_address() -> str:
    """Return a free local address."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def start_worker(name: str, address: str) -> subprocess.Popen[bytes]:
    """Start a worker."""
    return subprocess.Popen([*JOBS, "worker", name, address])


def trial(seconds: float, churn_interval_s: float = CHURN_INTERVAL_S) -> tuple[int, int, list[str]]:
    """Submit jobs for a while; return their count, the number lost, and duplicate results."""
    address = free_address()
    workers = {name: start_worker(name, address) for name in ("w1", "w2", "w3")}
    dispatcher = subprocess.Popen(
        [*JOBS, "dispatcher", address], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    lines: list[str] = []
    assert dispatcher.stdin is not None
    assert dispatcher.stdout is not None
    output = dispatcher.stdout
    reader = threading.Thread(target=lambda: lines.extend(line.decode() for line in output))
    reader.start()
    deadline = time.monotonic() + seconds
    next_churn = time.monotonic() + churn_interval_s
    killed = 0
    left = 0
    count = 0
    while True:
        if count - len(lines) < MAX_PENDING_JOBS:
            count += 1
            dispatcher.stdin.write(b"%d\n" % count)
            dispatcher.stdin.flush()
        time.sleep(0.01)
        now = time.monotonic()
        if now > deadline and killed and left:
            break
        if now > next_churn:
            name = random.choice(list(workers))
            if killed > left:
                workers[name].send_signal(signal.SIGTERM)  # it finishes its jobs and leaves
                left += 1
            else:
                workers[name].kill()
                killed += 1
            workers[name].wait()
            workers[name] = start_worker(name, address)
            next_churn = time.monotonic() + churn_interval_s
    dispatcher.stdin.close()
    reader.join()
    output.close()
    dispatcher.wait()
    for worker in workers.values():
        worker.kill()
        worker.wait()
    print(f"{killed} workers were killed, {left} have left", flush=True)
    done = {int(line.split()[0]) for line in lines}
    return count, count - len(done), [line for line in lines if line.endswith("again\n")]


if __name__ == "__main__":
    submitted, lost, repeated = trial(float(sys.argv[1]) if len(sys.argv) > 1 else 60.0)
    print(f"{submitted} jobs were submitted, {lost} were lost, {len(repeated)} ran twice:")
    print(*(line.split()[0] for line in repeated))
    sys.exit(bool(lost))
