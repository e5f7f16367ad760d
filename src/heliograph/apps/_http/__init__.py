# SPDX-License-Identifier: Apache-2.0
"""The HTTP server of the applications, with its health checks and access control."""
