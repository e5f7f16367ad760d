# SPDX-License-Identifier: Apache-2.0
"""The settings of an observed node reject TLS options that would be ignored."""

from __future__ import annotations

from pathlib import Path

import pytest

from heliograph.apps._beam import NodeConfig


@pytest.mark.security
@pytest.mark.parametrize("keys", [[], ["authority"], ["certificate"], ["ca_file", "cert"]])
def test_incomplete_or_unknown_tls_keys_are_rejected(keys: list[str]) -> None:
    with pytest.raises(ValueError, match="ca_file"):
        NodeConfig("shop@127.0.0.1", tls=dict.fromkeys(keys, Path("file.pem")))
