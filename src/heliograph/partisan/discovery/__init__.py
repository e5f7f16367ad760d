# SPDX-License-Identifier: Apache-2.0
"""Peer discovery: finding cluster nodes through DNS, Kubernetes, a file or a static list.

    Node("py1@10.0.0.1", discovery=[DnsSource("orders.example", 10200)])

To add a custom source, subclass `Source`.
"""

from heliograph.partisan.discovery._backoff import DiscoveryConfig
from heliograph.partisan.discovery._dns import DnsSource, SrvSource
from heliograph.partisan.discovery._kubernetes import KubernetesSource
from heliograph.partisan.discovery._parsing import parse_source
from heliograph.partisan.discovery._sources import FileSource, Found, ListSource, Source

__all__ = [
    "DiscoveryConfig",
    "DnsSource",
    "FileSource",
    "Found",
    "KubernetesSource",
    "ListSource",
    "Source",
    "SrvSource",
    "parse_source",
]
