# SPDX-License-Identifier: Apache-2.0
"""Resolves a sampler name, from the specification or from an entry point, to a head sampler."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from importlib.metadata import entry_points
from typing import Final

from opentelemetry.sdk.trace.sampling import (
    ALWAYS_OFF,
    ALWAYS_ON,
    DEFAULT_OFF,
    DEFAULT_ON,
    ParentBasedTraceIdRatio,
    Sampler,
    TraceIdRatioBased,
)

lazy from heliograph.otel._settings.variable_parsing import Environment

_log: Final = logging.getLogger("heliograph.otel")
_SAMPLER_ARG_ENV_VAR: Final = "OTEL_TRACES_SAMPLER_ARG"

_SAMPLERS: Final[Mapping[str, Sampler]] = {
    "always_on": ALWAYS_ON,
    "always_off": ALWAYS_OFF,
    "parentbased_always_on": DEFAULT_ON,
    "parentbased_always_off": DEFAULT_OFF,
}
# The specification lists these too, but they are only available if a package provides them.
_THIRD_PARTY_SAMPLERS: Final = frozenset({"jaeger_remote", "parentbased_jaeger_remote", "xray"})
_RATIO_SAMPLERS: Final = {
    "traceidratio": TraceIdRatioBased,
    "parentbased_traceidratio": ParentBasedTraceIdRatio,
}


def resolve_sampler(requested: Sampler | str | None, env: Environment) -> Sampler:
    """Return the given or named sampler. Defaults to the one in `OTEL_TRACES_SAMPLER`."""
    if isinstance(requested, Sampler):
        return requested
    name, sampler_name = "sampler", requested
    if sampler_name is None:
        name, sampler_name = env.first("OTEL_TRACES_SAMPLER")
    if sampler_name is None:
        if argument := env.text(_SAMPLER_ARG_ENV_VAR):
            _log.warning(
                "%s is %r, which has no effect without OTEL_TRACES_SAMPLER; "
                "to sample a fraction of all traces, set that to parentbased_traceidratio",
                _SAMPLER_ARG_ENV_VAR,
                argument,
            )
        return DEFAULT_ON
    builtin = _SAMPLERS.get(sampler_name.lower())
    if builtin is not None:
        return builtin
    if sampler_name.lower() in _RATIO_SAMPLERS:
        ratio = env.ratio(_SAMPLER_ARG_ENV_VAR)
        return _RATIO_SAMPLERS[sampler_name.lower()](1.0 if ratio is None else ratio)
    # The SDK uses the same entry points to find third-party samplers.
    for entry_point in entry_points(group="opentelemetry_traces_sampler", name=sampler_name):
        try:
            sampler = entry_point.load()(env.text(_SAMPLER_ARG_ENV_VAR) or "")
        except Exception as failure:  # noqa: BLE001 - a third-party factory may raise anything
            env.fault(name, f"is {sampler_name!r}, whose factory raised {failure!r}", "correct it")
            return DEFAULT_ON
        if isinstance(sampler, Sampler):
            return sampler
    if sampler_name.lower() in _THIRD_PARTY_SAMPLERS and name != "sampler":
        env.ignore(name, sampler_name, "parentbased_always_on is used")
        return DEFAULT_ON
    choices = ", ".join([*_SAMPLERS, *_RATIO_SAMPLERS])
    env.fault(name, f"is {sampler_name!r}, which is not a known sampler", f"choose from {choices}")
    return DEFAULT_ON
