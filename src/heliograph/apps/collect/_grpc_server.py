# SPDX-License-Identifier: Apache-2.0
"""The OTLP/gRPC server. Requires grpcio."""

from __future__ import annotations

import logging
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from typing import Final

import grpc

from heliograph._util.hosts import format_address
from heliograph.apps.collect._decoding import success_response_body
from heliograph.apps.collect._intake import Intake
from heliograph.apps.collect._model import Signal
from heliograph.apps.collect.errors import BusyError, MalformedError

_PACKAGE: Final = "opentelemetry.proto.collector"
_SERVICES: Final[dict[str, Signal]] = {
    f"{_PACKAGE}.trace.v1.TraceService": "traces",
    f"{_PACKAGE}.metrics.v1.MetricsService": "metrics",
    f"{_PACKAGE}.logs.v1.LogsService": "logs",
}
# Decoding holds the GIL, so more threads would not help. Other calls wait at their senders, since
# gRPC only reads a request when a thread is free. Concurrent calls are not capped, because gRPC
# would reject the excess with a status that tells senders to drop their data.
_WORKER_THREADS: Final = 4
# gRPC rejects oversized messages without notifying us, so they would not be counted. Its limit is
# therefore set to a multiple of ours.
_GRPC_LIMIT_FACTOR: Final = 4

_log: Final = logging.getLogger("heliograph")


class OtlpGrpcServer:
    """An OTLP/gRPC server that listens from construction until it is closed."""

    port: int
    """The bound port."""

    def __init__(self, intake: Intake, host: str, port: int) -> None:
        self._threads = ThreadPoolExecutor(_WORKER_THREADS, "heliograph-collect-grpc")
        self._server = grpc.server(
            self._threads,
            options=[
                ("grpc.max_receive_message_length", _GRPC_LIMIT_FACTOR * intake.limit),
                # Two receivers sharing a port would each get only part of the data.
                ("grpc.so_reuseport", 0),
            ],
        )
        for service, signal in _SERVICES.items():
            # Decode the raw bytes ourselves, so that a malformed request is reported as a client
            # error rather than a server error.
            export: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(
                _export_handler(intake, signal)
            )
            handler = grpc.method_handlers_generic_handler(service, {"Export": export})
            self._server.add_generic_rpc_handlers((handler,))
        where = format_address(host, port)
        try:
            self.port = self._server.add_insecure_port(where)
        except RuntimeError as error:
            self.close()
            msg = f"can't listen for gRPC at {where}; is something else listening there?"
            raise OSError(msg) from error
        self._server.start()

    def close(self) -> None:
        self._server.stop(grace=None).wait()
        self._threads.shutdown()


def _export_handler(
    intake: Intake, signal: Signal
) -> Callable[[bytes, grpc.ServicerContext], bytes]:
    def export(request: bytes, context: grpc.ServicerContext) -> bytes:
        if len(request) > intake.limit:
            message = f"the request is larger than the limit of {intake.limit} bytes"
            intake.refuse(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"gRPC {signal}", message)
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, message)
        try:
            intake.take(signal, request, "protobuf")
        except MalformedError as error:
            intake.refuse(HTTPStatus.BAD_REQUEST, f"gRPC {signal}", str(error))
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
        except BusyError:
            intake.refuse(HTTPStatus.SERVICE_UNAVAILABLE, f"gRPC {signal}", "busy")
            context.abort(grpc.StatusCode.UNAVAILABLE, "busy; try again")
        except Exception:  # noqa: BLE001 - the callback may raise anything
            _log.exception("Unhandled exception while serving a gRPC request")
            message = "see the server's log"
            intake.refuse(HTTPStatus.INTERNAL_SERVER_ERROR, f"gRPC {signal}", message)
            context.abort(grpc.StatusCode.INTERNAL, message)
        return success_response_body(signal, "protobuf")

    return export
