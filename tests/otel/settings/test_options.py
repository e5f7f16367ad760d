# SPDX-License-Identifier: Apache-2.0
"""The arguments of `configure` and `instrument` travel as one object."""

from __future__ import annotations

import dataclasses
import inspect

import pytest

from heliograph._util.aliases import Alias
from heliograph.otel import configure, instrument, setup
from heliograph.otel.settings.configuration import InstrumentOptions, Options


def parameter_defaults(function):
    parameters = inspect.signature(function).parameters
    return {
        name: parameter.default
        for name, parameter in parameters.items()
        if not isinstance(parameter.default, Alias)
    }


@pytest.mark.parametrize(
    ("function", "recipient"), [(configure, "_configure"), (instrument, "_start_with_providers")]
)
def test_every_argument_reaches_the_options(function, recipient, monkeypatch):
    received = []
    monkeypatch.setattr(setup, recipient, received.append)
    arguments = {name: f"value of {name}" for name in parameter_defaults(function)}

    function(**arguments)

    [options] = received
    assert dataclasses.asdict(options) == arguments


@pytest.mark.parametrize(
    ("function", "options"), [(configure, Options()), (instrument, InstrumentOptions())]
)
def test_options_have_the_defaults_of_their_function(function, options):
    assert dataclasses.asdict(options) == parameter_defaults(function)
