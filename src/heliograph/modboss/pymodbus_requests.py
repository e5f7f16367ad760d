# SPDX-License-Identifier: Apache-2.0
"""Events for the requests that a program makes or answers with pymodbus itself.

`otel.configure(everything=True)` and `opentelemetry-instrument` find `PymodbusInstrumentor` by the
entry point `opentelemetry_instrumentor`. It needs nothing of OpenTelemetry.
"""

from __future__ import annotations

import sys
from asyncio import CancelledError
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.links.client_interface import FUNCTIONS, OBJECTS
from heliograph.spans import EMPTY
from heliograph.values import Error, Ok

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping

SCHEMA: Final = "pymodbus"
"""What events have in place of a schema."""


_answers: Final = ContextVar[list[Any] | None]("answers", default=None)
"""Takes what a server sends while it handles one request."""
_replaced: Final[dict[tuple[type, str], Any]] = {}
"""Class and name of a method -> the method that pymodbus has there."""


class PymodbusInstrumentor:
    """Reports the requests of pymodbus' clients and servers, once the program has imported them."""

    is_instrumented_by_opentelemetry = False

    def instrumentation_dependencies(self) -> Collection[str]:
        """Nothing has to be there: without pymodbus, nothing happens."""
        return ()

    def instrument(self, **_: Any) -> None:
        """Begin, also for clients and servers that were made before."""
        for name, observe in _MODULES.items():
            if name in sys.modules:
                observe(sys.modules[name])
        if _Import not in sys.meta_path:
            sys.meta_path.insert(0, _Import)

    def uninstrument(self, **_: Any) -> None:
        """Let pymodbus be as it was."""
        if _Import in sys.meta_path:
            sys.meta_path.remove(_Import)
        while _replaced:
            (kind, name), method = _replaced.popitem()
            setattr(kind, name, method)


class _Import:
    """Waits for the import of pymodbus' clients and servers, as one of the finders of modules."""

    @classmethod
    def find_spec(cls, name: str, path: Any = None, target: Any = None) -> Any:
        if name not in _MODULES:
            return None
        others: list[Any] = [each for each in sys.meta_path if each is not cls]
        specs = (
            each.find_spec(name, path, target) for each in others if hasattr(each, "find_spec")
        )
        spec = next((each for each in specs if each is not None), None)
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def execute_too(module: Any) -> None:
                execute(module)
                if module.__name__ == name:  # the loader of an archive loads other modules, too
                    _MODULES[name](module)

            spec.loader.exec_module = execute_too
        return spec


def _replace(kind: type, name: str, wrap: Callable[[Any], Any]) -> None:
    if (kind, name) not in _replaced and hasattr(kind, name):
        method = _replaced[kind, name] = getattr(kind, name)
        setattr(kind, name, wrap(method))


def _observe_clients(module: Any) -> None:
    if hasattr(module, "ModbusBaseSyncClient"):  # older versions than 3.6 run as they are
        _replace(module.ModbusBaseClient, "execute", partial(_observed, waits=True))
        _replace(module.ModbusBaseSyncClient, "execute", partial(_observed, waits=False))


def _observe_servers(module: Any) -> None:
    # The class and its method were renamed twice in 3.8.
    for name in ("ServerRequestHandler", "ModbusServerRequestHandler"):
        if hasattr(kind := getattr(module, name, type), "server_send"):
            _replace(kind, "server_send", _sending)
            for method in ("handle_request", "server_async_execute", "_async_execute"):
                _replace(kind, method, _serving)


_MODULES: Final = {
    "pymodbus.client.base": _observe_clients,
    "pymodbus.server.requesthandler": _observe_servers,
    "pymodbus.server.async_io": _observe_servers,
}


def _about(request: Any) -> dict[str, Any]:
    """Give what events say about a request, at a client and at a server."""
    function, count = request.function_code, 1
    if function <= 4:
        count = request.count
    elif function in {15, 16}:  # up to 3.7, both have `values`
        values: Any = getattr(request, "bits" if function == 15 else "registers", ())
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


def _sending(send: Callable[..., Any]) -> Callable[..., Any]:
    """Give `server_send`, which notes the answer for the request that is being handled."""

    @wraps(send)
    def sending(self: Any, answer: Any, *args: Any, **options: Any) -> Any:
        if (answers := _answers.get()) is not None:
            answers.append(answer)
        return send(self, answer, *args, **options)

    return sending


def _serving(handle: Callable[..., Any]) -> Callable[..., Any]:
    """Give the method in which a server handles one request, with events for each."""
    from heliograph.modboss.engine.attempts import has_handlers
    from heliograph.modboss.events import SERVE
    from heliograph.modboss.links.pymodbus_client import fault_of, server_of

    span: Any = SERVE

    @wraps(handle)
    async def serving(self: Any, *args: Any, **options: Any) -> Any:
        # From 3.8 to 3.15, the request is no argument.
        request, *peers = args or (
            getattr(self, "last_pdu", None),
            getattr(self, "last_addr", None),
        )
        if not has_handlers(span) or getattr(request, "function_code", 0) not in OBJECTS:
            return await handle(self, *args, **options)
        given = {**server_of(self), **_about(request)}
        if given["network_transport"] == "tcp" and self.transport is not None:
            peers = [self.transport.get_extra_info("peername")]
        if peers and isinstance(peers[0], tuple) and peers[0]:
            given["client_address"] = peers[0][0]
        answers: list[Any] = []
        token = _answers.set(answers)
        try:
            with span.opened(given) as call:
                result = await handle(self, *args, **options)
                if not answers and given["unit_id"]:  # a broadcast to unit 0 gets no answer
                    call.fill(EMPTY, {"result": Error("unanswered")})
                elif answers and (fault := fault_of(answers[0], "")) is not None:
                    call.fill(EMPTY, {"result": Error(fault.reason), **fault.details})
                else:
                    call.fill(EMPTY, {"result": Ok(None)})
        finally:
            _answers.reset(token)
        return result

    return serving


# -- Clients ---------------------------------------------------------------------------------------


def _observed(execute: Callable[..., Any], *, waits: bool) -> Callable[..., Any]:
    """Give `execute`, which all requests of a client go through, with events for each."""
    # Here, since pymodbus has been imported now.
    from heliograph.modboss.engine.attempts import has_handlers
    from heliograph.modboss.events import READ_CALLBACK, WRITE_CALLBACK
    from heliograph.modboss.links.pymodbus_client import reported

    async def awaited(span: Any, client: Any, *args: Any, **options: Any) -> Any:
        with _reporting(span, client, _request(args, options)) as answers:
            answers.append(await execute(client, *args, **options))
        return answers[0]

    @wraps(execute)
    def observed(self: Any, *args: Any, **options: Any) -> Any:
        function = getattr(_request(args, options), "function_code", 0)
        span: Any = READ_CALLBACK if function <= 4 else WRITE_CALLBACK
        if not has_handlers(span) or function not in OBJECTS or reported.get():
            return execute(self, *args, **options)
        if waits:
            return awaited(span, self, *args, **options)
        with _reporting(span, self, _request(args, options)) as answers:
            answers.append(execute(self, *args, **options))
        return answers[0]

    return observed


def _request(args: tuple[Any, ...], options: Mapping[str, Any]) -> Any:
    return options.get("request", args[-1] if args else None)


@contextmanager
def _reporting(span: Any, client: Any, request: Any) -> Iterator[list[Any]]:
    """Report a request, whose answer is put into the list; what pymodbus raises is a result."""
    from heliograph.modboss.links.pymodbus_client import fault_of, server_of

    given = {
        "schema": SCHEMA,
        "names": (),
        "context": EMPTY,
        **server_of(client),
        **_about(request),
        "attempt": 1,
        "max_attempts": 1,
    }
    function, count = request.function_code, given["address_count"]
    measured = {"gap_addresses_read": 0, "largest_gap": 0} if function <= 4 else EMPTY
    answers: list[Any] = []
    raised: Exception | None = None
    with span.opened(given) as call:
        call.fill(measured)
        try:
            yield answers
        except Exception as error:
            if isinstance(error.__cause__, CancelledError) or fault_of(error, "") is None:
                raise
            raised = error
        answer = raised or answers[0]
        fault = fault_of(answer, "")
        if fault is not None:
            call.fill(EMPTY, {"result": Error(fault.reason), **fault.details})
        else:
            call.fill(EMPTY, {"result": Ok(_values(answer, function, count))})
    if raised is not None:
        raise raised


def _values(answer: Any, function: int, count: int) -> list[int] | None:
    if function > 4 or getattr(answer, "function_code", None) != function:
        return None
    return list(answer.registers) if function > 2 else [int(bit) for bit in answer.bits[:count]]
