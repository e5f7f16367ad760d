# SPDX-License-Identifier: Apache-2.0
"""The OpenTelemetry resource of a process or a multiprocess service, kept correct across forks.

Spans and log records hold a reference to their resource, so a forked child can't switch to a new
object. Instead, the existing one is updated in place.
"""

from __future__ import annotations

import errno
import hashlib
import os
import socket
import sys
import threading
import uuid
from collections.abc import Mapping
from multiprocessing import parent_process
from typing import Any, Final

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

from heliograph.catalog._redaction.bound_rules import current_redactor
lazy from heliograph.metrics._shared.workers import Workers

_COMMAND: Final = ("process.command_args", "process.command_line")


def detect_resource(attributes: Mapping[str, Any]) -> Resource:
    """Return the same as `Resource.create`, even in a thread that outlives the main thread.

    That function uses a thread pool, which rejects new work once the main thread has exited.
    """
    try:
        return Resource.create(attributes)
    except RuntimeError:
        # The main thread only gets here in an `atexit` handler, when it is too late to export.
        exiting = threading.current_thread() is threading.main_thread()
        if exiting or os.environ.get("OTEL_EXPERIMENTAL_RESOURCE_DETECTORS"):
            raise
    return default_resource({**OTELResourceDetector().detect().attributes, **attributes})


def default_resource(attributes: Mapping[str, Any]) -> Resource:
    """Return the SDK's default resource plus `attributes`, ignoring environment variables."""
    defaults = {
        TELEMETRY_SDK_LANGUAGE: "python",
        TELEMETRY_SDK_NAME: "opentelemetry",
        TELEMETRY_SDK_VERSION: sdk_version,
        SERVICE_INSTANCE_ID: str(uuid.uuid4()),
        SERVICE_NAME: "unknown_service",
    }
    return Resource({**defaults, **attributes})


class ProcessResource(Resource):
    """A resource whose process attributes can be refreshed.

    If `service.instance.id` is set in the environment, all processes in a container share it. A
    backend would then merge their totals into one erratic series, so every process except the first
    appends its PID.
    """

    def __init__(self, base: Resource, fixed: frozenset[str] = frozenset()) -> None:
        # Other attributes stay as they are, because some backends expect their token among them.
        command = {name: base.attributes[name] for name in _COMMAND if name in base.attributes}
        redacted = current_redactor().attributes(command) if command else {}
        super().__init__({**base.attributes, **redacted}, base.schema_url)
        self.fixed: frozenset[str] = fixed
        self._current_attributes: Mapping[str, Any] = super().attributes
        self.configured_instance_id: str | None = None
        if SERVICE_INSTANCE_ID in fixed:
            self.configured_instance_id = str(self._current_attributes[SERVICE_INSTANCE_ID])
        self._pid = os.getpid()

    @property
    def attributes(self) -> Mapping[str, Any]:
        return self._current_attributes

    def refresh(self) -> None:
        """Update the PID, the parent PID and the instance ID for the current process."""
        forked = self._pid != os.getpid()
        instance = (
            str(uuid.uuid4())
            if self.configured_instance_id is None
            else self._instance_id(first=not forked)
        )
        self._update(
            {
                PROCESS_PID: os.getpid(),
                PROCESS_PARENT_PID: os.getppid(),
                SERVICE_INSTANCE_ID: instance,
            }
        )

    def share(self, endpoint: str) -> None:
        """Make the instance ID unique among the processes that send metrics to `endpoint`."""
        if self.configured_instance_id is not None:
            service = [
                self._current_attributes.get(key) for key in (SERVICE_NAMESPACE, SERVICE_NAME)
            ]
            first = _claim_identity(repr([endpoint, *service, self.configured_instance_id]))
            self._update({SERVICE_INSTANCE_ID: self._instance_id(first=first)})

    def _instance_id(self, *, first: bool) -> str | None:
        return (
            self.configured_instance_id if first else f"{self.configured_instance_id}.{os.getpid()}"
        )

    def _update(self, new: Mapping[str, Any]) -> None:
        current = dict(self._current_attributes)
        changed = {key: value for key, value in new.items() if key in current}
        self._current_attributes = Resource({**current, **changed}).attributes

    # Encoders group items by resource. Each instance is unique, so identity is sufficient.
    def __eq__(self, other: object) -> bool:
        return self is other

    def __hash__(self) -> int:
        return id(self)


class ServiceResource(ProcessResource):
    """The resource of a multiprocess service, without the attributes of a single worker."""

    def __init__(
        self, process: ProcessResource, workers: Workers, recorded: Mapping[str, Any] | None = None
    ) -> None:
        super().__init__(process)
        self.process: ProcessResource = process
        self._workers = workers
        self._recorded = recorded
        """The attributes of the directory's `ExportStream`, which may be another release's."""

    @property
    def attributes(self) -> Mapping[str, Any]:
        """The attributes that all workers share, or this worker's own if sharing is inactive."""
        if self._recorded is not None:
            return self._recorded
        instance = self._workers.instance
        process_attributes = self.process.attributes
        if instance is None:
            return process_attributes
        common = {
            key: value
            for key, value in process_attributes.items()
            if not key.startswith("process.")
        }
        common[SERVICE_INSTANCE_ID] = self.process.configured_instance_id or instance
        return common

    def refresh(self) -> None:
        self.process.refresh()


_identity_owners: Final[dict[str, int]] = {}
"""The PID that first claimed each identity. After a fork, this may be the parent's."""


def _claim_identity(identity: str) -> bool:
    """Claim an identity, and return whether no other running process has claimed it.

    On Linux, the claim is an abstract Unix socket, which is held until the process exits.
    """
    if sys.platform != "linux":  # elsewhere, only `multiprocessing` children can be detected
        return parent_process() is None
    name = f"\0heliograph-{hashlib.sha256(identity.encode()).hexdigest()}"
    if name not in _identity_owners:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as holder:
                holder.bind(name)
                holder.detach()
        except OSError as failure:  # a sandboxed service may not be allowed to create the socket
            return failure.errno != errno.EADDRINUSE
        _identity_owners[name] = os.getpid()
    return _identity_owners[name] == os.getpid()
