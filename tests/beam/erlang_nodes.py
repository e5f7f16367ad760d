# SPDX-License-Identifier: Apache-2.0
"""Starts real Erlang nodes with a private EPMD, and evaluates expressions on them."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Self

from heliograph.beam import connect
from tests.support.ports import free_port, is_listening
from tests.support.processes import EXAMPLES
from tests.support.waiting import wait_until

ERLANG_SOURCES = Path(__file__).parent / "erlang"
"""Minimal stand-ins for `telemetry`, Ecto and other libraries."""
BEAM_EXAMPLES = EXAMPLES / "beam"
SHOP_CATALOG = Path(__file__).parent / "shop.yaml"
COOKIE = "a secret of the tests"

AWAIT_HANDLER_REMOVAL = """
    (fun Wait(N) ->
        Handlers = [Relay || #{config := {_, _, Relay, _}} <- telemetry:list_handlers([])],
        RelayTables = [T || T <- ets:all(), ets:info(T, name) =:= heliograph, ets:info(T, protection) =:= protected],
        case Handlers ++ RelayTables of
            [] -> gone;
            _ when N > 0 -> timer:sleep(5), Wait(N - 1);
            _ -> there end
    end)(4000)
"""
"""Evaluates to `gone` once no handler forwards events, or to `there` after 20 seconds.

It also waits for the relays to exit, because they store their losses after detaching their handlers.
"""

# Reads an expression from each line of standard input, and prints its value after "= ".
_EVAL_LOOP = """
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
_EPMD_NAMES_REQUEST = b"\0\1n"


class ErlangNode:
    """A running node.

    Attributes:
        name: The full node name, such as `shop@127.0.0.1`.
        process: The `erl` process.
        cookie_file: The file that contains the node's cookie.
        epmd_port: The port of the node's EPMD.
        log: The lines that the node has printed, other than the results of `evaluate`.
    """

    def __init__(
        self, name: str, process: subprocess.Popen[str], cookie_file: Path, epmd_port: int
    ) -> None:
        self.name = name
        self.process = process
        self.cookie_file = cookie_file
        self.epmd_port = epmd_port
        self.log: list[str] = []

    def connect(self, **options):
        """Call `heliograph.beam.connect` for this node."""
        return connect(self.name, cookie_file=self.cookie_file, epmd_port=self.epmd_port, **options)

    def evaluate(self, expressions: str) -> str:
        """Evaluate Erlang expressions on the node, and return the last value as it is printed.

        This method is not thread-safe. Use `timer:sleep` for delays, because a message can crash
        Erlang/OTP 25 while it interprets a `receive` with an `after` clause.
        """
        self.process.stdin.write(textwrap.dedent(expressions).strip().replace("\n", " ") + ".\n")
        self.process.stdin.flush()
        for line in self.process.stdout:
            if line.startswith("= "):
                return line[2:].rstrip("\n")
            self.log.append(line)
        raise AssertionError(f"the node has exited: {''.join(self.log)}")

    def kill(self) -> None:
        """Kill the node, and wait until EPMD has released its name for another node."""
        self.process.kill()
        self.process.communicate()
        entry = f"name {self.name.partition('@')[0]} at ".encode()
        with suppress(OSError):  # EPMD has already exited
            wait_until(lambda: entry not in _list_registered_names(self.epmd_port))


class NodeLauncher:
    """Starts nodes, and kills them at the end of its `with` block.

    Args:
        erl: The `erl` executable.
        epmd_port: The port of the EPMD with which the nodes register.
        code_path: The directory of the compiled modules, which include `telemetry`.
        home: The nodes' home directory, where the cookie file is written.
    """

    def __init__(self, erl: Path, epmd_port: int, code_path: Path, home: Path) -> None:
        self.epmd_port = epmd_port
        self._erl = erl
        self._code_path = code_path
        self._home = home
        self._numbers = count(1)
        self._cleanup = ExitStack()
        self._cookie_file = home / "cookie"
        self._cookie_file.write_text(COOKIE)
        self._cookie_file.chmod(0o600)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._cleanup.close()

    def start(self, name: str = "", *arguments: str, telemetry: bool = True) -> ErlangNode:
        """Start a node, and wait until it is ready.

        Args:
            name: The part of the node name before the `@`. By default, one is generated.
            *arguments: Further arguments for `erl`.
            telemetry: Whether the node has the compiled modules.
        """
        full_name = f"{name or f'n{next(self._numbers)}'}@127.0.0.1"
        process = subprocess.Popen(
            [self._erl, "-noshell", "-name", full_name, "-setcookie", COOKIE, "-start_epmd", "false",
             "-kernel", "inet_dist_use_interface", "{127,0,0,1}",
             "-kernel", "net_setuptime", "120",  # a busy machine may exceed the default of 7 s
             *(["-pa", str(self._code_path)] if telemetry else []), *arguments,
             "-eval", " ".join(_EVAL_LOOP.split())],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            env={**os.environ, "HOME": str(self._home), "ERL_CRASH_DUMP_BYTES": "0",
                 "ERL_EPMD_PORT": str(self.epmd_port)},
        )  # fmt: skip
        node = ErlangNode(full_name, process, self._cookie_file, self.epmd_port)
        self._cleanup.callback(node.kill)
        # Ecto's module is loaded, as it would be on a node that uses Ecto.
        setup = "code:ensure_loaded('Elixir.Ecto.Repo'), telemetry:start(), ok"
        assert node.evaluate(setup if telemetry else "ok") == "ok"
        return node


@contextmanager
def run_epmd(program: str | Path) -> Iterator[int]:
    """Run an EPMD on a free port during the block, and yield the port."""
    port = free_port()
    environment = {**os.environ, "ERL_EPMD_ADDRESS": "127.0.0.1"}
    with subprocess.Popen([program, "-port", str(port)], env=environment) as process:
        try:
            wait_until(lambda: is_listening(port), process=process)
            yield port
        finally:
            process.terminate()


@contextmanager
def emitter_launcher(directory: Path) -> Iterator[NodeLauncher]:
    """Compile `emitter.erl` into `directory`, and yield a launcher for nodes that can run it."""
    sources = [ERLANG_SOURCES / "telemetry.erl", Path(__file__).with_name("emitter.erl")]
    subprocess.run(["erlc", "-o", directory, *sources], check=True)
    erl = Path(shutil.which("erl") or "erl")
    with run_epmd("epmd") as port, NodeLauncher(erl, port, directory, directory) as launcher:
        yield launcher


def _list_registered_names(epmd_port: int) -> bytes:
    with socket.create_connection(("127.0.0.1", epmd_port)) as connection:
        connection.sendall(_EPMD_NAMES_REQUEST)
        return b"".join(iter(lambda: connection.recv(4096), b""))
