# SPDX-License-Identifier: Apache-2.0
"""The OTLP export pipeline: queues, sender threads, retries and the HTTP and gRPC transports."""
