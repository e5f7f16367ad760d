# SPDX-License-Identifier: Apache-2.0
"""Lists heliograph's environment variables, and reports former and misspelled names.

Other unknown names are ignored, because applications and platforms use the prefix too.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple
lazy from difflib import get_close_matches

from heliograph._util import former_names

_PREFIX: Final = "HELIOGRAPH_"
KNOWN_VARIABLES: Final = frozenset(
    {
        "HELIOGRAPH_ALLOW_NAMES",
        "HELIOGRAPH_AUTO_INSTRUMENT",
        "HELIOGRAPH_BEAM_COOKIE",
        "HELIOGRAPH_CATALOGS",
        "HELIOGRAPH_CLUSTER_SECRET",
        "HELIOGRAPH_COLLECT_REASONS",
        "HELIOGRAPH_DISABLED_HOOKS",
        "HELIOGRAPH_DISK_BUFFER",
        "HELIOGRAPH_HEALTH_CHECKS",
        "HELIOGRAPH_LOG_BODY",
        "HELIOGRAPH_MULTIPROCESS_DIR",
        "HELIOGRAPH_PAGE_TOKEN",
        "HELIOGRAPH_REDACT_SECRETS",
        "HELIOGRAPH_STALENESS_MARKERS",
        "HELIOGRAPH_STRICT_VARIABLES",
        "HELIOGRAPH_TRANSPORT_SPANS",
        "HELIOGRAPH_UNDECLARED",
    }
)
# Kubernetes derives names from a service's, such as HELIOGRAPH_DISK_BUFFER_PORT. Each of them has
# one of these words. The test suite's own variables have the last one.
_FOREIGN_WORDS: Final = frozenset({"PORT", "SERVICE", "TEST"})
_MIN_SIMILARITY: Final = 0.8  # of the names without their prefix, as `difflib` measures it
_MAX_REPORTED_VARIABLES: Final = 128


class MisnamedVariable(NamedTuple):
    """A variable that is set but has no effect. It omits the value, which may be a secret."""

    name: str
    problem: str
    fix: str


def find_misnamed_variables(variables: Mapping[str, str]) -> list[MisnamedVariable]:
    """Return the former and misspelled variables, unless the right one is set too."""
    misnamed = []
    # Copy the names, because another thread may change the environment.
    for name in list(variables):
        if not name.startswith(_PREFIX) or name in KNOWN_VARIABLES:
            continue
        is_former = name in former_names.VARIABLES
        right_name = former_names.VARIABLES[name] if is_former else _find_similar(name)
        if right_name and variables.get(name) and not variables.get(right_name):
            problem = "is no longer read" if is_former else "is not a known variable"
            misnamed.append(MisnamedVariable(name, problem, f"rename it to {right_name}"))
    return misnamed


def _find_similar(name: str) -> str | None:
    suffix = name.removeprefix(_PREFIX).upper()
    if not _FOREIGN_WORDS.isdisjoint(suffix.split("_")):
        return None
    suffixes = [known.removeprefix(_PREFIX) for known in KNOWN_VARIABLES]
    matches = get_close_matches(suffix, suffixes, n=1, cutoff=_MIN_SIMILARITY)
    return _PREFIX + matches[0] if matches else None


def warn_misnamed_variables(variables: Mapping[str, str] | None = None) -> None:
    """Log each misnamed variable once per process. The default is the process's environment."""
    for variable in find_misnamed_variables(os.environ if variables is None else variables):
        _warn_once(variable)


@lru_cache(_MAX_REPORTED_VARIABLES)
def _warn_once(variable: MisnamedVariable) -> None:
    logging.getLogger("heliograph").warning("%s %s; %s. Until then, it has no effect", *variable)
