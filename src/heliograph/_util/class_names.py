# SPDX-License-Identifier: Apache-2.0
"""The names under which classes appear in telemetry and in messages."""


def qualified_name(cls: type) -> str:
    """Return `module.Class`, or only the name of a built-in class, as in `error.type`."""
    module = cls.__module__
    return cls.__qualname__ if module == "builtins" else f"{module}.{cls.__qualname__}"
