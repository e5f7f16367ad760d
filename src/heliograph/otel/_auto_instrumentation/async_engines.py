# SPDX-License-Identifier: Apache-2.0
"""Keep SQLAlchemy's instrumentation from importing the asyncio extension, and with it the ORM."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any, Final

from heliograph.otel._process.hooks import hook

_EXTENSION: Final = "sqlalchemy.ext.asyncio"


@hook("import_hook")
def wrap_async_engines_on_import(instrumentor: Any) -> None:
    """Make the instrumentation wrap `create_async_engine` only once the application imports it."""
    from wrapt import register_post_import_hook, wrap_function_wrapper  # the instrumentation's

    module: Any = sys.modules[type(instrumentor).__module__]
    if getattr(module, "_w", None) is not wrap_function_wrapper:
        return  # this version lacks the private alias, so it imports the extension, which is slower
    uninstrument = instrumentor._uninstrument

    def wrap_on_import(target: Any, name: str, wrapper: Any) -> None:
        if target == _EXTENSION:
            register_post_import_hook(
                lambda extension: wrap_function_wrapper(extension, name, wrapper), _EXTENSION
            )
        else:
            wrap_function_wrapper(target, name, wrapper)

    def import_and_uninstrument(**options: Any) -> None:
        import_module(_EXTENSION)  # the instrumentation assumes that it has been imported
        uninstrument(**options)

    module._w = wrap_on_import
    instrumentor._uninstrument = import_and_uninstrument
