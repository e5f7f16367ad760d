# SPDX-License-Identifier: Apache-2.0
"""What a fork of the process must not take along: held locks, and open connections."""
