# SPDX-License-Identifier: Apache-2.0
"""Auto-instrumentation for applications that use pymodbus clients or servers directly.

`otel.configure(auto_instrument=True)` and `opentelemetry-instrument` load `PymodbusInstrumentor`
through the `opentelemetry_instrumentor` entry point. It emits events and does not depend on
OpenTelemetry.
"""

from __future__ import annotations

from asyncio import CancelledError
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any, Final

from heliograph import EMPTY, Error, Ok
from heliograph._util.import_hooks import ImportHook
from heliograph._util.preloading import preload
from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.client_interface import FUNCTIONS, OBJECTS
lazy from heliograph.modboss._engine.attempts import has_handlers
lazy from heliograph.modboss._links.pymodbus_client import reported
lazy from heliograph.modboss._links.pymodbus_compat import fault_of, server_of
lazy from heliograph.modboss._links.request_reporter import emit_failure
lazy from heliograph.modboss.events import READ_CALLBACK, REQUEST_FAILED, SERVE, WRITE_CALLBACK

SCHEMA: Final = "pymodbus"
"""The schema name in the events, since direct pymodbus requests have no schema."""


_responses: Final = ContextVar[list[Any] | None]("responses", default=None)
"""Collects the responses that a server sends while it handles the current request."""
_original_methods: Final[dict[tuple[type, str], Any]] = {}
"""The original pymodbus methods, by class and method name."""


class PymodbusInstrumentor:
    """Emits events for pymodbus requests. It patches pymodbus when the application imports it."""

    is_instrumented_by_opentelemetry = False

    def instrumentation_dependencies(self) -> Collection[str]:
        """Return no requirements, because the instrumentor is harmless without pymodbus."""
        return ()

    def instrument(self, **_: Any) -> None:
        """Start instrumenting, including clients and servers that already exist."""
        _import_hook.notify_imported()
        _import_hook.install()

    def uninstrument(self, **_: Any) -> None:
        """Restore the original pymodbus methods."""
        _import_hook.uninstall()
        while _original_methods:
            (cls, name), method = _original_methods.popitem()
            setattr(cls, name, method)


def _patch_method(cls: type, name: str, wrap: Callable[[Any], Any]) -> None:
    if (cls, name) not in _original_methods and hasattr(cls, name):
        method = _original_methods[cls, name] = getattr(cls, name)
        setattr(cls, name, wrap(method))


def _patch_clients(module: Any) -> None:
    if hasattr(module, "ModbusBaseSyncClient"):  # versions before 3.6 are not instrumented
        _patch_method(module.ModbusBaseClient, "execute", partial(_wrap_execute, is_async=True))
        _patch_method(
            module.ModbusBaseSyncClient, "execute", partial(_wrap_execute, is_async=False)
        )


def _patch_servers(module: Any) -> None:
    # The class and its method were renamed twice in 3.8.
    for class_name in ("ServerRequestHandler", "ModbusServerRequestHandler"):
        if hasattr(cls := getattr(module, class_name, type), "server_send"):
            _patch_method(cls, "server_send", _wrap_server_send)
            for method in ("handle_request", "server_async_execute", "_async_execute"):
                _patch_method(cls, method, _wrap_request_handler)


_import_hook: Final = ImportHook(
    {
        "pymodbus.client.base": _patch_clients,
        "pymodbus.server.requesthandler": _patch_servers,
        "pymodbus.server.async_io": _patch_servers,
    }
)


def _request_metadata(request: Any) -> dict[str, Any]:
    """Return the event metadata that describes a request, for both clients and servers."""
    function = request.function_code
    count = 1
    if function in fc.READS:
        count = request.count
    elif function in {fc.WRITE_MULTIPLE_COILS, fc.WRITE_MULTIPLE_REGISTERS}:
        # Up to 3.7, both have `values` instead.
        values: Any = getattr(request, "bits" if function in fc.COIL_WRITES else "registers", ())
        count = len(getattr(request, "values", None) or values)
    return {
        "network_protocol": "modbus",
        # The attribute was renamed in 3.8.
        "unit_id": request.dev_id if hasattr(request, "dev_id") else request.slave_id,
        "object_type": OBJECTS[function],
        "starting_address": request.address,
        "address_count": count,
        "function_code": function,
        "function_name": FUNCTIONS[function],
    }


# -- Servers ---------------------------------------------------------------------------------------


def _wrap_server_send(send: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `server_send` to record the response to the current request."""

    @wraps(send)
    def send_and_record(self: Any, response: Any, *args: Any, **options: Any) -> Any:
        if (responses := _responses.get()) is not None:
            responses.append(response)
        return send(self, response, *args, **options)

    return send_and_record


def _wrap_request_handler(handle: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a server's request handler to emit a span for each request."""
    preload(has_handlers, server_of)
    span: Any = SERVE

    @wraps(handle)
    async def serving(self: Any, *args: Any, **options: Any) -> Any:
        # From 3.8 to 3.15, the request is an attribute instead of an argument.
        request, *peers = args or (
            getattr(self, "last_pdu", None),
            getattr(self, "last_addr", None),
        )
        if not has_handlers(span) or getattr(request, "function_code", 0) not in OBJECTS:
            return await handle(self, *args, **options)
        metadata = {**server_of(self), **_request_metadata(request)}
        if metadata["network_transport"] == "tcp" and self.transport is not None:
            peers = [self.transport.get_extra_info("peername")]
        if peers and isinstance(peers[0], tuple) and peers[0]:
            metadata["client_address"] = peers[0][0]
        responses: list[Any] = []
        with _responses.set(responses), span.opened(metadata) as call:
            result = await handle(self, *args, **options)
            if not responses and metadata["unit_id"]:  # a broadcast to unit 0 has no response
                call.fill(EMPTY, {"result": Error("unanswered")})
            elif responses and (fault := fault_of(responses[0], "")) is not None:
                call.fill(EMPTY, {"result": Error(fault.reason), **fault.details})
            else:
                call.fill(EMPTY, {"result": Ok(None)})
        return result

    return serving


# -- Clients ---------------------------------------------------------------------------------------


def _wrap_execute(execute: Callable[..., Any], *, is_async: bool) -> Callable[..., Any]:
    """Wrap a client's `execute`, which all requests pass through, to emit a span for each."""
    preload(has_handlers, reported, READ_CALLBACK, server_of, emit_failure)

    async def execute_async(span: Any, client: Any, *args: Any, **options: Any) -> Any:
        with _request_span(span, client, _find_request(args, options)) as responses:
            responses.append(await execute(client, *args, **options))
        return responses[0]

    @wraps(execute)
    def observed(self: Any, *args: Any, **options: Any) -> Any:
        function = getattr(_find_request(args, options), "function_code", 0)
        span: Any = READ_CALLBACK if function in fc.READS else WRITE_CALLBACK
        is_observed = has_handlers(span) or REQUEST_FAILED.handlers
        if not is_observed or function not in OBJECTS or reported.get():
            return execute(self, *args, **options)
        if is_async:
            return execute_async(span, self, *args, **options)
        with (
            _request_span(span, self, _find_request(args, options)) as responses,
            reported.set(True),  # since 3.17, the client may delegate to an async one
        ):
            responses.append(execute(self, *args, **options))
        return responses[0]

    return observed


def _find_request(args: tuple[Any, ...], options: Mapping[str, Any]) -> Any:
    return options.get("request", args[-1] if args else None)


@contextmanager
def _request_span(span: Any, client: Any, request: Any) -> Iterator[list[Any]]:
    """Wrap a request in a span. The caller appends the response to the yielded list.

    Modbus errors that pymodbus raises become the span's result, and are re-raised afterward.
    """
    metadata = {
        "schema": SCHEMA,
        "names": (),
        "context": EMPTY,
        **server_of(client),
        **_request_metadata(request),
        "attempt": 1,
        "max_attempts": 1,
    }
    function = request.function_code
    count = metadata["address_count"]
    measurements = {"gap_addresses_read": 0, "largest_gap": 0} if function in fc.READS else EMPTY
    responses: list[Any] = []
    raised: Exception | None = None
    with span.opened(metadata) as call:
        call.fill(measurements)
        try:
            yield responses
        except Exception as error:
            if isinstance(error.__cause__, CancelledError) or fault_of(error, "") is None:
                raise
            raised = error
        response = raised or responses[0]
        fault = fault_of(response, "")
        if fault is not None:
            # There is no response time, because pymodbus queues and connects within `execute`.
            emit_failure(server_of(client), metadata["unit_id"], fault)
            call.fill(EMPTY, {"result": Error(fault.reason), **fault.details})
        else:
            call.fill(EMPTY, {"result": Ok(_response_values(response, function, count))})
    if raised is not None:
        raise raised


def _response_values(response: Any, function: int, count: int) -> list[int] | None:
    if function not in fc.READS or getattr(response, "function_code", None) != function:
        return None
    if function in fc.REGISTER_READS:
        return list(response.registers)
    return [int(bit) for bit in response.bits[:count]]
