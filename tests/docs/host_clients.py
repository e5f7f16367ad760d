# SPDX-License-Identifier: Apache-2.0
"""Use a Jupyter kernel and a Streamlit server as their front ends do.

Only the environment of `.ci/recipes` has these packages.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from jupyter_client import BlockingKernelClient
from jupyter_client.connect import write_connection_file
from streamlit.proto.BackMsg_pb2 import BackMsg
from streamlit.proto.ForwardMsg_pb2 import ForwardMsg
from streamlit.proto.WidgetStates_pb2 import WidgetState
from websockets.sync.client import ClientConnection, connect

from tests.support.collectors import FakeCollector
from tests.support.exporting import PROCESS_TIMEOUT_S, RunningApp, running_app


class Notebook:
    """Runs cells in a kernel.

    Attributes:
        stderr: What the cells have written to stderr, which includes logged warnings.
    """

    def __init__(self, client: BlockingKernelClient, kernel: RunningApp) -> None:
        self._client = client
        self._kernel = kernel
        self.stderr = ""

    def run(self, cell: str) -> str:
        """Run a cell, assert that it succeeds, and return what it has printed."""
        messages: list[dict[str, Any]] = []
        reply = self._client.execute_interactive(
            cell, output_hook=messages.append, timeout=PROCESS_TIMEOUT_S
        )["content"]
        assert reply["status"] == "ok", f"{reply['ename']}: {reply['evalue']}"
        streams = [message["content"] for message in messages if message["msg_type"] == "stream"]
        self.stderr += "".join(part["text"] for part in streams if part["name"] == "stderr")
        return "".join(part["text"] for part in streams if part["name"] == "stdout")

    def shut_down(self) -> str:
        """Shut the kernel down, and return the cells' stderr and the kernel's own output."""
        self._client.shutdown()
        assert self._kernel.process.wait(PROCESS_TIMEOUT_S) == 0
        return self.stderr + self._kernel.output()


@contextmanager
def open_notebook(directory: Path, collector: FakeCollector) -> Iterator[Notebook]:
    """Start ipykernel in `directory`."""
    connection_file, _ = write_connection_file(
        str(directory / "kernel.json"), transport="ipc", ip=str(directory / "kernel"), key=b"test"
    )
    command = ["python", "-m", "ipykernel_launcher", "-f", connection_file]
    variables = {"HOME": str(directory), "JPY_PARENT_PID": str(os.getpid())}  # as Jupyter sets it
    with running_app(command, cwd=directory, export_to=collector, **variables) as kernel:
        client = BlockingKernelClient(connection_file=connection_file)
        client.load_connection_file()
        client.start_channels(hb=False)
        try:
            client.kernel_info(reply=True, timeout=PROCESS_TIMEOUT_S)
            client.wait_for_ready(PROCESS_TIMEOUT_S)
            yield Notebook(client, kernel)
        finally:
            client.stop_channels()


class StreamlitSession:
    """A browser tab."""

    def __init__(self, connection: ClientConnection, query_string: str) -> None:
        self._connection = connection
        self._query_string = query_string

    def run(self, *widgets: WidgetState) -> dict[str, Any]:
        """Run the script and any reruns that it requests, and return its elements by type."""
        request = BackMsg()
        request.rerun_script.query_string = self._query_string
        request.rerun_script.widget_states.widgets.extend(widgets)
        self._connection.send(request.SerializeToString())
        elements = {}
        while True:
            message = ForwardMsg.FromString(self._connection.recv(PROCESS_TIMEOUT_S))
            if kind := message.delta.new_element.WhichOneof("type"):
                elements[kind] = getattr(message.delta.new_element, kind)
            is_finished = message.WhichOneof("type") == "script_finished"
            if is_finished and message.script_finished != ForwardMsg.FINISHED_EARLY_FOR_RERUN:
                return elements


@contextmanager
def open_streamlit_session(port: int, query_string: str) -> Iterator[StreamlitSession]:
    """Connect to a Streamlit server, as a browser does whose URL has `query_string`."""
    with connect(f"ws://127.0.0.1:{port}/_stcore/stream") as connection:
        yield StreamlitSession(connection, query_string)
