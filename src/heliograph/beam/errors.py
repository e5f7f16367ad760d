# SPDX-License-Identifier: Apache-2.0
"""Exceptions raised while connecting to or observing a node.

| exception          | cause                                                       |
| ------------------ | ----------------------------------------------------------- |
| `CookieError`      | the cookie is missing, invalid or readable by other users   |
| `UnreachableError` | the node is unreachable or has disconnected                 |
| `RefusedError`     | the node rejected the cookie or the certificate             |
| `RemoteCallError`  | a function call on the node failed                          |
| `ObserveError`     | the node can't be observed, for example without `telemetry` |
| `ObservedError`    | this exporter is a standby, and another one is active       |

All of them derive from `BeamError`.
"""

from __future__ import annotations

__all__ = [
    "BeamError",
    "CookieError",
    "NodeError",
    "ObserveError",
    "ObservedError",
    "RefusedError",
    "RemoteCallError",
    "UnreachableError",
]


class BeamError(Exception):
    """Base class for the exceptions of `heliograph.beam`."""


class CookieError(BeamError, ValueError):
    """The cookie is missing or invalid, or other users can read the cookie file."""


class UnreachableError(BeamError, ConnectionError):
    """The node is unreachable, or the connection was lost."""


class RefusedError(BeamError, ConnectionError):
    """The node rejected the connection because of the cookie, the certificate or the protocol."""


class RemoteCallError(BeamError, RuntimeError):
    """A function call on the node failed.

    Attributes:
        reason: The failure reason, as an Erlang term.
    """

    def __init__(self, text: str, reason: object) -> None:
        super().__init__(text)
        self.text: str = text
        self.reason: object = reason

    def __reduce__(self) -> tuple[type[RemoteCallError], tuple[str, object]]:
        return type(self), (self.text, self.reason)


class ObserveError(BeamError, RuntimeError):
    """The node is connected, but its events cannot be observed."""


class ObservedError(ObserveError):
    """This exporter is a standby, and another exporter is already observing the node."""


class NodeError(Exception):
    """Base class for a node's exceptions. Each subclass is named after the original exception."""
