# SPDX-License-Identifier: Apache-2.0
"""A process only counts the siblings that listen on the port of its current connection."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from heliograph._util import shared_ports
from heliograph._util.shared_ports import count_port_sharers

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def start_sibling(stack, monkeypatch):
    """Start a process with some sockets. This process's children pass for its siblings."""
    monkeypatch.setattr(shared_ports, "os", SimpleNamespace(getpid=os.getpid, getppid=os.getpid))

    def start(*sockets, command=(sys.executable, "-S", "-c", "input()")):
        descriptors = [passed.fileno() for passed in sockets]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=descriptors)
        stack.enter_context(process)
        stack.callback(process.kill)

    return start


def listen(stack, port=0):
    return stack.enter_context(socket.create_server(("127.0.0.1", port), reuse_port=True))


def accept_connection(stack, listener):
    stack.enter_context(socket.create_connection(listener.getsockname()))
    stack.enter_context(listener.accept()[0])


@pytest.mark.parametrize("is_inherited", [True, False], ids=["inherited", "SO_REUSEPORT"])
def test_sibling_on_the_same_port_counts(stack, start_sibling, is_inherited):
    listener = listen(stack)
    accept_connection(stack, listener)
    assert count_port_sharers() == 1

    start_sibling(listener if is_inherited else listen(stack, listener.getsockname()[1]))

    assert count_port_sharers() == 2


def test_shared_port_does_not_count_if_the_request_may_have_come_to_another(stack, start_sibling):
    shared = listen(stack)
    start_sibling(shared)
    assert count_port_sharers() == 1

    accept_connection(stack, shared)
    accept_connection(stack, listen(stack))

    assert count_port_sharers() == 1


def test_another_program_does_not_count(stack, start_sibling):
    listener = listen(stack)
    accept_connection(stack, listener)
    start_sibling(listener, command=["cat"])

    assert count_port_sharers() == 1


def test_process_without_siblings_reads_no_sockets(monkeypatch):
    monkeypatch.setattr(shared_ports, "os", SimpleNamespace(getppid=lambda: 0))

    assert count_port_sharers() == 1
