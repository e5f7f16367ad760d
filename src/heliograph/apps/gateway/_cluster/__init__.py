# SPDX-License-Identifier: Apache-2.0
"""Cooperation between gateways, which divide the devices among themselves."""
