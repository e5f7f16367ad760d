# SPDX-License-Identifier: Apache-2.0
"""Exceptions of the core API."""

from __future__ import annotations

__all__ = ["EventNameError", "HandlerExistsError", "HandlerNotFoundError"]


class EventNameError(ValueError):
    """An event name does not consist of dot-separated segments that match `[a-z][a-z0-9_]*`."""


class HandlerExistsError(ValueError):
    """A handler ID is already in use. IDs are unique across all events of a dispatcher."""


class HandlerNotFoundError(LookupError):
    """No handler is attached with the given ID."""
