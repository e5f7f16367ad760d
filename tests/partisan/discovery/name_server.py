# SPDX-License-Identifier: Apache-2.0
"""A DNS server on the loopback interface, with a zone that tests can change."""

from __future__ import annotations

import socket
import struct
import threading
from typing import Self

import dns.flags
import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset


class FakeNameServer:
    """Responds to DNS queries over UDP and TCP, in background threads.

    Attributes:
        address: The `host:port` on which it listens.
        zone: The records by name and type, such as `{("orders.test.", "A"): ["127.0.0.1"]}`. A
            name without any records gets an NXDOMAIN response.
        truncate_udp: Whether UDP responses are marked as truncated, so that clients retry over TCP.
        unanswered: The names and types for which UDP queries get no response.
        queries: The name, record type and transport of each query received.
    """

    def __init__(self) -> None:
        self.zone: dict[tuple[str, str], list[str]] = {}
        self.truncate_udp = False
        self.unanswered: set[tuple[str, str]] = set()
        self.queries: list[tuple[str, str, str]] = []

    def __enter__(self) -> Self:
        while True:
            self._tcp = socket.create_server(("127.0.0.1", 0))
            self._udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            try:
                self._udp.bind(self._tcp.getsockname())
                break
            except OSError:  # the UDP port with this number is in use
                self._tcp.close()
                self._udp.close()
        host, self.port = self._tcp.getsockname()
        self.address = f"{host}:{self.port}"
        self._stopping = False
        self._threads = [
            threading.Thread(target=self._serve_udp),
            threading.Thread(target=self._serve_tcp),
        ]
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self._stopping = True
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as wakeup:
            wakeup.sendto(b"", ("127.0.0.1", self.port))
        socket.create_connection(("127.0.0.1", self.port)).close()
        for thread in self._threads:
            thread.join()
        self._tcp.close()
        self._udp.close()

    def _serve_udp(self) -> None:
        while True:
            data, peer = self._udp.recvfrom(4096)
            if self._stopping:
                return
            response = self._build_response(data, "udp")
            name, record_type, _ = self.queries[-1]
            if (name, record_type) not in self.unanswered:
                self._udp.sendto(response, peer)

    def _serve_tcp(self) -> None:
        while True:
            connection, _ = self._tcp.accept()
            with connection, connection.makefile("rb") as file:
                if self._stopping:
                    return
                (size,) = struct.unpack(">H", file.read(2))
                response = self._build_response(file.read(size), "tcp")
                connection.sendall(struct.pack(">H", len(response)) + response)

    def _build_response(self, data: bytes, transport: str) -> bytes:
        query = dns.message.from_wire(data)
        (question,) = query.question
        name, record_type = question.name.to_text(), dns.rdatatype.to_text(question.rdtype)
        self.queries.append((name, record_type, transport))
        response = dns.message.make_response(query)
        response.flags |= dns.flags.AA
        if transport == "udp" and self.truncate_udp:
            response.flags |= dns.flags.TC
        elif records := self.zone.get((name, record_type)):
            response.answer.append(dns.rrset.from_text_list(name, 0, "IN", record_type, records))
        elif not any(zone_name == name for zone_name, _ in self.zone):
            response.set_rcode(dns.rcode.NXDOMAIN)
        return response.to_wire()
