# SPDX-License-Identifier: Apache-2.0
"""The gateway's read-only web page (dashboard). It never sends requests to a device."""
