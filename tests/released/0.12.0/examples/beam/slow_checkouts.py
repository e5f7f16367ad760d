# SPDX-License-Identifier: Apache-2.0
"""Print the slow checkouts of a shop (shop.erl) that runs in an Erlang node.

Nothing is installed on the node, and it never blocks on the observer. Requires the `beam` extra.

    HELIOGRAPH_BEAM_COOKIE=secret python slow_checkouts.py shop@127.0.0.1
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from heliograph import beam

CATALOG = Path(__file__).parent / "shop.yaml"


def report(
    event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: object
) -> None:
    """Print checkouts that took longer than 100 ms."""
    seconds = measurements["duration"] / 1e9
    if seconds > 0.1:
        print(f"{metadata['item']} took {seconds:.1f} s", flush=True)


async def main(name: str) -> None:
    """Observe a node until it stops."""
    async with beam.connect(name) as node:
        node.telemetry.attach("report", "shop.checkout.stop", report)
        async with node.events(CATALOG):
            print("observing", node.name, flush=True)
            await asyncio.Event().wait()


if __name__ == "__main__":
    if not sys.argv[1:]:
        sys.exit(__doc__)
    try:
        asyncio.run(main(sys.argv[1]))
    except KeyboardInterrupt:
        pass
    except beam.BeamError as error:
        sys.exit(str(error))
