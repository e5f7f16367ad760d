# SPDX-License-Identifier: Apache-2.0
"""Recognize the SDK's own samplers, so that an unsampled span can skip unnecessary work.

Only exact classes are recognized, because a subclass may decide differently. `ParentBased` has no
public accessors for its delegates. If their private names change, the sampler counts as unknown,
which is slower but still correct.
"""

from __future__ import annotations

from typing import Final

from opentelemetry.sdk.trace.sampling import (
    ALWAYS_OFF,
    ALWAYS_ON,
    ParentBased,
    ParentBasedTraceIdRatio,
    Sampler,
    StaticSampler,
    TraceIdRatioBased,
)

_PARENT_BASED_CLASSES: Final = (ParentBased, ParentBasedTraceIdRatio)
_DELEGATE_NAMES: Final = (
    "_root",
    "_remote_parent_sampled",
    "_remote_parent_not_sampled",
    "_local_parent_sampled",
    "_local_parent_not_sampled",
)


class ObservingSampler(Sampler):
    """A sampler that leaves every decision to `head_sampler`.

    It must not read attributes, and may be skipped for spans that have a local parent.
    """

    head_sampler: Sampler


def ignores_attributes(sampler: object) -> bool:
    """Return whether a sampler is known to neither read nor add span attributes."""
    if isinstance(sampler, ObservingSampler):
        return ignores_attributes(sampler.head_sampler)
    if type(sampler) in _PARENT_BASED_CLASSES:
        return all(ignores_attributes(getattr(sampler, name, None)) for name in _DELEGATE_NAMES)
    return type(sampler) in {StaticSampler, TraceIdRatioBased}


def follows_local_parent(sampler: object) -> bool:
    """Return whether a sampler is known to repeat the decision of a parent in this process."""
    if isinstance(sampler, ObservingSampler):
        return follows_local_parent(sampler.head_sampler)
    return (
        type(sampler) in _PARENT_BASED_CLASSES
        and getattr(sampler, "_local_parent_sampled", None) is ALWAYS_ON
        and getattr(sampler, "_local_parent_not_sampled", None) is ALWAYS_OFF
    )
