# SPDX-License-Identifier: Apache-2.0
"""Trace context propagation for components that don't depend on a tracing library."""

from heliograph._core.propagation import Propagator

__all__ = ["Propagator"]
