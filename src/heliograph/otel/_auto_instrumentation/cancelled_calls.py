# SPDX-License-Identifier: Apache-2.0
"""End the span of an asynchronous gRPC call that is canceled while it awaits the response.

The gRPC instrumentation only ends the span when a response arrives. The span of a canceled call
would never be exported, leaving the server's spans without a parent.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from heliograph.otel._process.hooks import guarded

_FEATURE: Final = "Ending the spans of canceled gRPC calls"


@guarded(_FEATURE)
def end_spans_of_cancelled_calls() -> None:
    """Patch the asynchronous client instrumentation, which must already be enabled."""
    from opentelemetry.instrumentation.grpc import _aio_client

    interceptor: Any = _aio_client._BaseAioClientInterceptor
    wait = interceptor._wrap_unary_response

    async def wait_or_end(self: Any, call: Callable[[], Awaitable[Any]], span: Any) -> Any:
        try:
            return await wait(self, call, span)
        except BaseException as failure:
            if not isinstance(failure, Exception):  # the instrumentation has recorded the others
                with guarded(_FEATURE):
                    self.add_error_details_to_span(span, failure)
            span.end()
            raise

    interceptor._wrap_unary_response = wait_or_end
