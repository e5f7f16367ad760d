# SPDX-License-Identifier: Apache-2.0
"""A private random generator, so that heliograph neither follows nor advances `random.seed`."""

from random import Random
from typing import Final

from heliograph._util.forks.locks import restart_in_child

rng: Final = Random()  # noqa: S311 - IDs, samples and jitter aren't secrets
restart_in_child(rng.seed)
