# SPDX-License-Identifier: Apache-2.0
"""Parser for the command-line syntax of discovery sources."""

from __future__ import annotations

from heliograph.partisan.discovery._dns import DnsSource, Family, SrvSource
from heliograph.partisan.discovery._kubernetes import KubernetesSource
from heliograph.partisan.discovery._sources import FileSource, ListSource, Source

_FAMILIES: dict[str, Family] = {"dns": "any", "a": "a", "aaaa": "aaaa"}


def parse_source(text: str) -> Source:
    """Create a source from its command-line specification.

    | specification | source |
    | --- | --- |
    | `list:HOST:PORT,NAME=HOST:PORT` | `ListSource` |
    | `file:PATH` | `FileSource` |
    | `dns:NAME:PORT`, `a:NAME:PORT`, `aaaa:NAME:PORT` | `DnsSource` |
    | `srv:NAME` | `SrvSource` |
    | `k8s:SERVICE:PORT`, `k8s:SERVICE.NAMESPACE:PORT` | `KubernetesSource` |

    Raises:
        ValueError: The specification is invalid.
        ImportError: The source requires an extra that is not installed.
    """
    kind, colon, rest = text.partition(":")
    if kind == "list" and colon:
        return ListSource(rest.split(",") if rest else [])
    if kind == "file" and rest:
        return FileSource(rest)
    if kind == "srv" and colon:
        return SrvSource(rest)
    name, _, port = rest.rpartition(":")
    if kind in _FAMILIES and name and port.isdecimal():
        return DnsSource(name, int(port), family=_FAMILIES[kind])
    if kind == "k8s" and name and port:
        service, dot, namespace = name.partition(".")
        return KubernetesSource(
            service,
            int(port) if port.isdecimal() else port,
            namespace=namespace if dot else None,
        )
    raise ValueError(
        f"invalid source {text!r}: expected list:HOST:PORT,..., file:PATH, dns:NAME:PORT, "
        "a:NAME:PORT, aaaa:NAME:PORT, srv:NAME or k8s:SERVICE[.NAMESPACE]:PORT"
    )
