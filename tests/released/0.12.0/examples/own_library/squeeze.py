# SPDX-License-Identifier: Apache-2.0
"""An instrumented library that compresses documents and emits events.

squeeze.yaml describes the events. The library needs only heliograph's core, which has no
dependencies. use_squeeze.py is an application that uses it.
"""

import zlib

from heliograph import execute, span


def squeeze(document: str, content: bytes) -> bytes:
    """Compress the content of a document."""
    with span("squeeze.compress", {"document": document}) as compressing:
        packed = zlib.compress(content)
        compressing.measurements.update(read=len(content), written=len(packed))
    if len(packed) >= len(content):
        execute("squeeze.in_vain", {"read": len(content)}, {"document": document})
    return packed
