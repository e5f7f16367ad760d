# SPDX-License-Identifier: Apache-2.0
"""Overlays: sans-I/O state machines that decide which nodes connect to each other."""
