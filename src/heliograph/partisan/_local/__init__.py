# SPDX-License-Identifier: Apache-2.0
"""Node-local state: inboxes, membership watchers and telemetry reporting."""
