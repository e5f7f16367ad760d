# SPDX-License-Identifier: Apache-2.0
"""Validation of a cluster's shared secret, from an argument or from the environment."""

from __future__ import annotations

import logging
import os
from typing import Final

from heliograph._util.environment_variables import warn_misnamed_variables
from heliograph.partisan._limits import as_tuple
from heliograph.partisan.wire._authentication import MIN_KEY_BYTES, Keyring

ENVIRONMENT_VARIABLE: Final = "HELIOGRAPH_CLUSTER_SECRET"
_HINT: Final = "generate one with `openssl rand -hex 32`"
_log: Final = logging.getLogger("heliograph.partisan")


def load_keyring(secret: object, source: str = "secret") -> Keyring | None:
    """Return the keys of a secret, or None if neither it nor the environment variable is set.

    Args:
        secret: One key, a collection of keys, or None to read the environment variable.
        source: Where the secret came from. Errors name this instead of quoting the secret.

    Raises:
        ValueError: There is no key, or a key is too short.
        TypeError: A key is neither a string nor bytes.
    """
    if secret is None:
        value = os.environ.get(ENVIRONMENT_VARIABLE)
        if value is None:
            warn_misnamed_variables()
            return None
        # An empty value usually means that a deployment failed to inject the secret, so it must
        # not disable authentication.
        secret = [key.strip() for key in value.split(",")]
        source = f"{ENVIRONMENT_VARIABLE} (a comma-separated list of keys)"
    secret = as_tuple(secret)
    keys = [_encode_key(key, source) for key in secret]
    if not any(keys):
        raise ValueError(f"{source} is empty: {_HINT}")
    if min(map(len, keys)) < MIN_KEY_BYTES:
        raise ValueError(f"{source} has a key shorter than {MIN_KEY_BYTES} bytes: {_HINT}")
    if any(isinstance(key, str) and key != key.strip() for key in secret):
        # Stripping it would disconnect this node from peers that use the key with its whitespace.
        _log.warning(
            "%s starts or ends with whitespace, which is part of the key, although %s would ignore"
            " it. If the key was read from a file, call strip() on every node",
            source,
            ENVIRONMENT_VARIABLE,
        )
    return Keyring(keys)


def _encode_key(key: object, source: str) -> bytes:
    if isinstance(key, str):
        return key.encode(errors="surrogateescape")  # restores the bytes of a non-UTF-8 variable
    if isinstance(key, bytes):
        return key
    raise TypeError(f"invalid {source}: expected str or bytes keys, got {type(key).__name__}")
