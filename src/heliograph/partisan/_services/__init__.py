# SPDX-License-Identifier: Apache-2.0
"""The implementation behind `Node`: messaging, requests, RPC, broadcasts and the lifecycle."""
