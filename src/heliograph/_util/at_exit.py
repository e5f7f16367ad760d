# SPDX-License-Identifier: Apache-2.0
"""What runs at the end of a process, after all that a program has registered with `atexit`.

`atexit` calls first what was registered last. A library that closes its connections there emits
events. An export that ended before, because it was turned on later, would miss them. So heliograph
registers this while it is imported, before a library that uses it can register anything.
"""

from __future__ import annotations

import atexit

TYPE_CHECKING = False  # what typing.TYPE_CHECKING is, without the import
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Final

at_last: Final[list[Callable[[], object]]] = []
"""The functions to call."""


@atexit.register
def _call() -> None:
    for each in at_last:
        each()
