# SPDX-License-Identifier: Apache-2.0
"""Span recording, attribute conversion and tail sampling."""
