# SPDX-License-Identifier: Apache-2.0
"""Discovery through the DNS records of a Kubernetes headless service."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from heliograph._util.public_classes import set_module
from heliograph.partisan.discovery._dns import DnsSource, SrvSource
from heliograph.partisan.discovery._sources import Found, Source

_NAMESPACE_FILE: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
"""The file in which Kubernetes provides a pod's namespace."""


@set_module("heliograph.partisan.discovery")
class KubernetesSource(Source):
    """Discovers the pods of a Kubernetes headless service through DNS.

    Create the service with `clusterIP: None`. Also set `publishNotReadyAddresses: true` if pods
    only become ready after they have joined the cluster.

    Args:
        service: The service name.
        port: The port that the nodes listen on, or the name of a service port. A named port
            requires the `dns` extra.
        namespace: The service's namespace. Defaults to this pod's.
        domain: The cluster domain.
        nameservers: See `DnsSource`.

    Raises:
        ValueError: A name or the port is invalid, or the namespace cannot be determined.
        ImportError: The `dns` extra is required but not installed.
    """

    def __init__(
        self,
        service: str,
        port: int | str,
        *,
        namespace: str | None = None,
        domain: str = "cluster.local",
        nameservers: Sequence[str] = (),
    ) -> None:
        namespace = _own_namespace() if namespace is None else namespace
        if not service or not namespace or "." in service or "." in namespace:
            raise ValueError(
                f"invalid service {service!r} in namespace {namespace!r}: expected non-empty "
                "names without dots"
            )
        host = f"{service}.{namespace}.svc.{domain}"
        self.text: str = f"k8s:{service}.{namespace}:{port}"
        self._source: Source
        if isinstance(port, int) or port.isdecimal():  # a port's name always has a letter
            self._source = DnsSource(host, int(port), nameservers=nameservers)
        else:
            self._source = SrvSource(f"_{port}._tcp.{host}", nameservers=nameservers)

    async def find(self) -> list[Found]:
        return await self._source.find()


def _own_namespace() -> str:
    try:
        return _NAMESPACE_FILE.read_text("ascii").strip()
    except OSError as error:
        raise ValueError(
            f"cannot read the namespace from {_NAMESPACE_FILE}; use k8s:SERVICE.NAMESPACE:PORT"
        ) from error
