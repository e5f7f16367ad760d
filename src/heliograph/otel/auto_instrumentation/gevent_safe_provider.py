# SPDX-License-Identifier: Apache-2.0
"""Skips the fork hook of the SDK's providers in gevent's subprocesses."""

from __future__ import annotations

import sys

from opentelemetry.sdk.version import __version__ as sdk_version

from heliograph._util.forks.threads import is_starting_subprocess
from heliograph.otel.process.hooks import guarded


class GeventSafeProvider:
    """A mixin for the SDK's providers, whose fork hook waits for threads to detect the resource."""

    def __init_subclass__(cls) -> None:
        if "gevent" in sys.modules and not sdk_version.startswith("1.43."):  # which has no hook
            with guarded("Keeping greenlets from running again in gevent's subprocesses"):
                _ = super()._handle_fork  # type: ignore[misc] # the SDK's private method

    def _handle_fork(self) -> None:
        if not is_starting_subprocess():
            super()._handle_fork()  # type: ignore[misc] # as above
