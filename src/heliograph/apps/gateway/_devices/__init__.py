# SPDX-License-Identifier: Apache-2.0
"""Device polling, and the events and metrics derived from the values."""
