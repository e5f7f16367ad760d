# SPDX-License-Identifier: Apache-2.0
"""Fixtures that provide real Erlang nodes."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator

import pytest

from heliograph.beam import _cluster_connection as cluster_connection
from heliograph.beam import _node_metrics as node_metrics
from heliograph.beam import _relay as relay
from heliograph.beam import connect
from heliograph.beam._distribution import distribution_connection
from tests.beam.erlang_nodes import (
    BEAM_EXAMPLES,
    ERLANG_SOURCES,
    ErlangNode,
    NodeLauncher,
    run_epmd,
)
from tests.support.waiting import wait_until

CALL_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 30.0

# Lists the processes that were spawned since `put(before, processes())` and don't exit in time. It
# ignores those of OTP's applications, which have ancestors, and the one that resolves host names.
_LIST_LEAKED_PROCESSES = """
    (fun Wait(N) ->
        Left = [P || P <- processes() -- [whereis(inet_gethost_native) | get(before)], {dictionary, D} <- [process_info(P, dictionary)],
                not lists:keymember('$ancestors', 1, D)],
        case Left of
            [_ | _] when N > 0 -> timer:sleep(5), Wait(N - 1);
            _ -> [process_info(P, [current_stacktrace]) || P <- Left] end
    end)(4000)
"""

# Stops the counters for metrics, which otherwise outlive their observer by ten minutes.
_STOP_COUNTING = """
    [begin telemetry:detach(Id), exit(Keeper, kill) end
     || #{id := {heliograph, Keeper} = Id, config := {_, _, Keeper}} <- telemetry:list_handlers([heliograph])]
"""


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(scope="session", autouse=True)
def long_call_timeouts() -> Iterator[None]:
    """Raise heliograph's timeouts, which a node on a busy machine may exceed."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(distribution_connection, "_CALL_TIMEOUT_S", CALL_TIMEOUT_S)
        patch.setattr(cluster_connection, "_CALL_TIMEOUT_S", CALL_TIMEOUT_S)
        patch.setattr(relay, "_STOP_TIMEOUT_S", STOP_TIMEOUT_S)
        patch.setattr(node_metrics, "_STOP_TIMEOUT_S", STOP_TIMEOUT_S)
        patch.setitem(connect.__wrapped__.__kwdefaults__, "timeout", CALL_TIMEOUT_S)
        yield


@pytest.fixture(scope="session")
def start_node(foreign_tool, tmp_path_factory) -> Iterator[Callable[..., ErlangNode]]:
    """`NodeLauncher.start`, for nodes with the modules in `erlang/` and the shop example."""
    code_path = tmp_path_factory.mktemp("beam")
    sources = [*ERLANG_SOURCES.glob("*.erl"), BEAM_EXAMPLES / "shop.erl"]
    subprocess.run([foreign_tool("erlc", "erlang-base"), "-o", code_path, *sources], check=True)
    erl = foreign_tool("erl", "erlang-ssl")
    with (
        run_epmd(foreign_tool("epmd", "erlang-base")) as epmd_port,
        NodeLauncher(erl, epmd_port, code_path, tmp_path_factory.mktemp("home")) as launcher,
    ):
        yield launcher.start


@pytest.fixture(scope="session")
def shared_node(start_node: Callable[..., ErlangNode]) -> ErlangNode:
    """The node behind `shop`, which starts only once."""
    return start_node("shop")


@pytest.fixture
def shop(shared_node: ErlangNode) -> Iterator[ErlangNode]:
    """A shared node. A test fails if it leaks processes, whose events later tests would see."""
    shared_node.evaluate("put(before, processes())")
    yield shared_node
    shared_node.evaluate(_STOP_COUNTING)
    assert shared_node.evaluate(_LIST_LEAKED_PROCESSES) == "[]"
    # The next test may look up its own connection there.
    wait_until(lambda: shared_node.evaluate("nodes(hidden)") == "[]")
