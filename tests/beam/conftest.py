# SPDX-License-Identifier: Apache-2.0
"""Real Erlang nodes for the tests, with an EPMD of their own; nothing of them is left behind."""

from __future__ import annotations

import os
import socket
import subprocess
import textwrap
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

from heliograph.beam import cluster_connection, connect
from heliograph.beam.distribution import distribution_connection
from tests.support.ports import free_port

ERLANG = Path(__file__).parent / "erlang"
EXAMPLE = Path(__file__).parents[2] / "examples" / "beam"
COOKIE = "a secret of the tests"


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(scope="session", autouse=True)
def patience() -> Iterator[None]:
    """On a busy machine a node may take longer to answer than users wait for it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(distribution_connection, "_CALL_TIMEOUT_S", 120.0)
        patch.setattr(cluster_connection, "_CALL_TIMEOUT_S", 120.0)
        patch.setitem(connect.__wrapped__.__kwdefaults__, "timeout", 120.0)
        yield


class Beam:
    """A running node.

    Attributes:
        name: Its name.
        process: Its process.
        cookie_file: The file with its cookie.
        epmd: The port of its EPMD.
        log: Lines that it has printed by itself.
    """

    def __init__(self, name: str, process: subprocess.Popen[str], folder: Path, epmd: int) -> None:
        self.name = name
        self.process = process
        self.cookie_file = folder / "cookie"
        self.epmd = epmd
        self.log: list[str] = []

    def connect(self, **kwargs):
        return connect(self.name, cookie_file=self.cookie_file, epmd_port=self.epmd, **kwargs)

    def do(self, expressions: str) -> str:
        """Evaluate Erlang on the node, and return the last value as it prints it.

        Only one thread at a time may do so: two that read would lose answers. Pause with
        `timer:sleep`. A message can crash Erlang/OTP 25 in a `receive` with an `after` that is
        evaluated, not compiled.
        """
        self.process.stdin.write(textwrap.dedent(expressions).strip().replace("\n", " ") + ".\n")
        self.process.stdin.flush()
        for line in self.process.stdout:
            if line.startswith("= "):
                return line[2:].rstrip("\n")
            self.log.append(line)
        raise AssertionError(f"the node has ended: {''.join(self.log)}")

    def kill(self) -> None:
        self.process.kill()
        self.process.communicate()
        with suppress(OSError):  # EPMD has ended
            while f"name {self.name.partition('@')[0]} at ".encode() in _registered(self.epmd):
                time.sleep(0.01)  # the next node of this name would end at once


def _registered(epmd: int) -> bytes:
    """Return the names that an EPMD knows."""
    with socket.create_connection(("127.0.0.1", epmd)) as connection:
        connection.sendall(b"\0\1n")
        return b"".join(iter(lambda: connection.recv(4096), b""))


# Reads expressions line by line and prints their values, so that a test can speak with the node.
_SERVE = """
    ok = io:setopts([{encoding, unicode}]),
    (fun Serve() ->
        {ok, Tokens, _} = case io:get_line("") of eof -> halt(); Line -> erl_scan:string(Line) end,
        {ok, Expressions} = erl_parse:parse_exprs(Tokens),
        Shown = try element(2, erl_eval:exprs(Expressions, []))
                catch Class:Reason:Stack -> {Class, Reason, Stack} end,
        io:format("= ~0tp~n", [Shown]),
        Serve()
    end)().
"""


@contextmanager
def serve_epmd(program: str | Path) -> Iterator[int]:
    """The port of an EPMD that runs as long as the block."""
    port = free_port()
    environment = {**os.environ, "ERL_EPMD_ADDRESS": "127.0.0.1"}
    with subprocess.Popen([program, "-port", str(port)], env=environment) as process:
        try:
            while True:
                try:
                    socket.create_connection(("127.0.0.1", port), 10).close()
                    break
                except ConnectionRefusedError:
                    assert process.poll() is None
            yield port
        finally:
            process.terminate()


@pytest.fixture(scope="session")
def epmd(foreign_tool) -> Iterator[int]:
    """The port of an EPMD of these tests."""
    with serve_epmd(foreign_tool("epmd", "erlang-base")) as port:
        yield port


@pytest.fixture(scope="session")
def compiled(foreign_tool, tmp_path_factory) -> Path:
    """The folder of the compiled modules in `erlang/`."""
    folder = tmp_path_factory.mktemp("beam")
    erlc = foreign_tool("erlc", "erlang-base")
    subprocess.run([erlc, "-o", folder, *ERLANG.glob("*.erl"), EXAMPLE / "shop.erl"], check=True)
    return folder


class Nodes:
    """Starts nodes, and ends them all at the end of its block."""

    def __init__(self, erl: Path, epmd: int, modules: Path, folder: Path) -> None:
        self.erl, self.epmd, self.modules, self.folder = erl, epmd, modules, folder
        self.numbers = count(1)
        self.stack = ExitStack()
        cookie = folder / "cookie"
        cookie.write_text(COOKIE)
        cookie.chmod(0o600)

    def __call__(self, name: str = "", *arguments: str, telemetry: bool = True) -> Beam:
        """Start a node, perhaps with further arguments for `erl`."""
        full = f"{name or f'n{next(self.numbers)}'}@127.0.0.1"
        process = subprocess.Popen(
            [self.erl, "-noshell", "-name", full, "-setcookie", COOKIE, "-start_epmd", "false",
             "-kernel", "inet_dist_use_interface", "{127,0,0,1}",
             "-kernel", "net_setuptime", "120",  # after seven seconds it would hang up on a busy machine
             *(["-pa", str(self.modules)] if telemetry else []), *arguments,
             "-eval", " ".join(_SERVE.split())],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            env={**os.environ, "HOME": str(self.folder), "ERL_CRASH_DUMP_BYTES": "0",
                 "ERL_EPMD_PORT": str(self.epmd)},
        )  # fmt: skip
        node = Beam(full, process, self.folder, self.epmd)
        self.stack.callback(node.kill)
        # As on a node where Ecto runs.
        begin = "code:ensure_loaded('Elixir.Ecto.Repo'), telemetry:start(), ok"
        assert node.do(begin if telemetry else "ok") == "ok"
        return node


@pytest.fixture(scope="session")
def nodes(foreign_tool, epmd: int, compiled: Path, tmp_path_factory) -> Iterator[Nodes]:
    made = Nodes(foreign_tool("erl", "erlang-ssl"), epmd, compiled, tmp_path_factory.mktemp("home"))
    with made.stack:
        yield made


@pytest.fixture(scope="session")
def shared_node(nodes: Nodes) -> Beam:
    return nodes("shop")


# Processes that were spawned since `put(before, processes())`; those of Erlang's applications have ancestors,
# but for the one that looks names up.
_SPAWNED = """
    (fun Wait(N) ->
        Left = [P || P <- processes() -- [whereis(inet_gethost_native) | get(before)], {dictionary, D} <- [process_info(P, dictionary)],
                not lists:keymember('$ancestors', 1, D)],
        case Left of
            [_ | _] when N > 0 -> timer:sleep(5), Wait(N - 1);
            _ -> [process_info(P, [current_stacktrace]) || P <- Left] end
    end)(4000)
"""


# What counts for metrics goes on for ten minutes.
_STOP_COUNTING = """
    [begin telemetry:detach(Id), exit(Keeper, kill) end
     || #{id := {heliograph, Keeper} = Id, config := {_, _, Keeper}} <- telemetry:list_handlers([heliograph])]
"""


@pytest.fixture
def shop(shared_node: Beam) -> Iterator[Beam]:
    """A node that many tests share. Each must leave it quiet: the next one would see its events."""
    shared_node.do("put(before, processes())")
    yield shared_node
    shared_node.do(_STOP_COUNTING)
    assert shared_node.do(_SPAWNED) == "[]"
