# SPDX-License-Identifier: Apache-2.0
"""A client for the Erlang distribution protocol."""
