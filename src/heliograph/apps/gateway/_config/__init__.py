# SPDX-License-Identifier: Apache-2.0
"""The gateway file: its format, its loader and the resulting configuration."""

from heliograph.apps.gateway._config.file_reader import load

__all__ = ["load"]
