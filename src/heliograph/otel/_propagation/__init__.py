# SPDX-License-Identifier: Apache-2.0
"""Propagators, which carry the trace context and bound fields between services."""
