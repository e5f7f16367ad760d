# SPDX-License-Identifier: Apache-2.0
"""A former environment variable has no effect, and is reported."""

from __future__ import annotations

import pytest

from heliograph._util.former_names import VARIABLES
from heliograph.otel import ConfigurationError
from heliograph.otel.settings.configuration import SIGNALS, Options, resolve_settings

pytestmark = pytest.mark.parametrize(("former", "current"), VARIABLES.items())


def test_former_variable_is_logged_and_the_export_continues(former, current, caplog):
    settings = resolve_settings(Options(), {former: "true"})

    assert set(settings.destinations) == set(SIGNALS)
    [message] = caplog.messages
    assert message.startswith(f"{former} is no longer read; rename it to {current}")


def test_former_variable_raises_in_strict_mode(former, current):
    with pytest.raises(ConfigurationError, match=f"{former} .*{current}"):
        resolve_settings(Options(), {former: "true"}, strict=True)
