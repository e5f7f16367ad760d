# SPDX-License-Identifier: Apache-2.0
"""Immutable value types: the results `Ok` and `Error`, and `HandlerInfo`."""

from heliograph._core.handlers import HandlerInfo
from heliograph._core.values import Error, Ok

__all__ = ["Error", "HandlerInfo", "Ok"]
