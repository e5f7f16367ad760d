# SPDX-License-Identifier: Apache-2.0
"""The process, or the service of several, as OpenTelemetry's resource; right also after a fork.

Spans and log events hold on to their resource, so the child can't be given another object: the one
there is says what is true of the process that asks.
"""

from __future__ import annotations

import errno
import hashlib
import os
import socket
import sys
import threading
import uuid
from multiprocessing import parent_process
from typing import TYPE_CHECKING, Any, Final

from opentelemetry.sdk.resources import (
    PROCESS_PARENT_PID,
    PROCESS_PID,
    SERVICE_INSTANCE_ID,
    SERVICE_NAME,
    SERVICE_NAMESPACE,
    TELEMETRY_SDK_LANGUAGE,
    TELEMETRY_SDK_NAME,
    TELEMETRY_SDK_VERSION,
    OTELResourceDetector,
    Resource,
)
from opentelemetry.sdk.version import __version__ as sdk_version

if TYPE_CHECKING:
    from collections.abc import Mapping

    from heliograph.metrics.shared.workers import Workers


def detected(attributes: Mapping[str, Any]) -> Resource:
    """Return what `Resource.create` does, also in a thread that outlives the main thread.

    That function needs a pool of threads, and pools take no work once the main thread has ended.
    """
    try:
        return Resource.create(attributes)
    except RuntimeError:
        # The main thread gets here in an exit handler, after which nothing would send the data.
        exiting = threading.current_thread() is threading.main_thread()
        if exiting or os.environ.get("OTEL_EXPERIMENTAL_RESOURCE_DETECTORS"):
            raise
    defaults = {
        TELEMETRY_SDK_LANGUAGE: "python",
        TELEMETRY_SDK_NAME: "opentelemetry",
        TELEMETRY_SDK_VERSION: sdk_version,
        SERVICE_INSTANCE_ID: str(uuid.uuid4()),
        SERVICE_NAME: "unknown_service",
    }
    return Resource({**defaults, **OTELResourceDetector().detect().attributes, **attributes})


class ProcessResource(Resource):
    """A resource whose process attributes can be brought up to date.

    A platform gives all processes of a container the `service.instance.id` that a user chose. So
    that a backend does not take their totals for one that jumps, all but the first add their
    process ids to it.
    """

    def __init__(self, base: Resource, fixed: frozenset[str] = frozenset()) -> None:
        super().__init__(dict(base.attributes), base.schema_url)
        self.fixed: frozenset[str] = fixed
        self._present: Mapping[str, Any] = super().attributes
        self.named: str | None = None
        if SERVICE_INSTANCE_ID in fixed:
            self.named = str(self._present[SERVICE_INSTANCE_ID])
        self._process = os.getpid()

    @property
    def attributes(self) -> Mapping[str, Any]:
        return self._present

    def refresh(self) -> None:
        """Become the resource of the present process: its ids, and an instance of its own."""
        forked = self._process != os.getpid()
        instance = str(uuid.uuid4()) if self.named is None else self._instance(first=not forked)
        self._change(
            {
                PROCESS_PID: os.getpid(),
                PROCESS_PARENT_PID: os.getppid(),
                SERVICE_INSTANCE_ID: instance,
            }
        )

    def share(self, endpoint: str) -> None:
        """Differ from other processes that send metrics to the same collector."""
        if self.named is not None:
            service = [self._present.get(key) for key in (SERVICE_NAMESPACE, SERVICE_NAME)]
            first = _is_first(repr([endpoint, *service, self.named]))
            self._change({SERVICE_INSTANCE_ID: self._instance(first=first)})

    def _instance(self, *, first: bool) -> str | None:
        return self.named if first else f"{self.named}.{os.getpid()}"

    def _change(self, new: Mapping[str, Any]) -> None:
        present = dict(self._present)
        changed = {key: value for key, value in new.items() if key in present}
        self._present = Resource({**present, **changed}).attributes

    # Encoders sort what they send by resource; this one is unique, so its identity will do.
    def __eq__(self, other: object) -> bool:
        return self is other

    def __hash__(self) -> int:
        return id(self)


class ServiceResource(ProcessResource):
    """The service as one resource: the same whichever worker exports."""

    def __init__(self, process: ProcessResource, workers: Workers) -> None:
        super().__init__(process)
        self.process: ProcessResource = process
        self._workers = workers

    @property
    def attributes(self) -> Mapping[str, Any]:
        """What is true of all workers; of this one alone if it shares nothing."""
        instance = self._workers.instance
        own = self.process.attributes
        if instance is None:
            return own
        common = {key: value for key, value in own.items() if not key.startswith("process.")}
        common[SERVICE_INSTANCE_ID] = self.process.named or instance
        return common

    def refresh(self) -> None:
        self.process.refresh()


_first: Final[dict[str, int]] = {}
"""The process that was the first to have an identity, which may be this one's parent."""


def _is_first(identity: str) -> bool:
    """Whether no other living process has an identity.

    On Linux, a socket without a file holds it until the process has ended.
    """
    if sys.platform != "linux":  # elsewhere, only children of `multiprocessing` are known
        return parent_process() is None
    name = f"\0heliograph-{hashlib.sha256(identity.encode()).hexdigest()}"
    if name not in _first:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as holder:
                holder.bind(name)
                holder.detach()
        except OSError as failure:  # a service may be forbidden to make such sockets
            return failure.errno != errno.EADDRINUSE
        _first[name] = os.getpid()
    return _first[name] == os.getpid()
