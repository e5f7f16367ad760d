# SPDX-License-Identifier: Apache-2.0
"""Publishes device values over MQTT, with Home Assistant discovery."""
