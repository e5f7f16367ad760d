# SPDX-License-Identifier: Apache-2.0
"""The error of an import whose packages are not installed: it names the extra to install."""

from __future__ import annotations

TYPE_CHECKING = False  # what typing.TYPE_CHECKING is, without the import
if TYPE_CHECKING:
    from types import TracebackType


class Extra:
    """Adds the missing extra to the errors of the imports in its block.

        with Extra("otel", "heliograph.otel"):
            from heliograph.otel.bridge import Bridge

    The error stays a `ModuleNotFoundError` with the missing module's `name`.
    """

    __slots__ = ("_extra", "_part")

    def __init__(self, extra: str, part: str) -> None:
        self._extra = extra
        self._part = part

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        # A missing module of heliograph itself is a bug. No extra would fix it.
        if isinstance(error, ModuleNotFoundError) and not f"{error.name}.".startswith(
            "heliograph."
        ):
            raise ModuleNotFoundError(
                f"No module named {error.name!r}: for {self._part}, "
                f'pip install "heliograph[{self._extra}]"',
                name=error.name,
            ) from None
        # pip leaves the SDK as it is when it later installs an instrumentation with an older API.
        if type(error) is ImportError and f"{error.name}.".startswith("opentelemetry."):
            raise ImportError(
                f"{error}: the versions of OpenTelemetry's packages do not fit together; install "
                'them in one command, such as pip install "heliograph[otel]" '
                "opentelemetry-instrumentation-fastapi",
                name=error.name,
            ) from error
