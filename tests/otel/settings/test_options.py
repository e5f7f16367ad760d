# SPDX-License-Identifier: Apache-2.0
"""The arguments of `configure` and `instrument` travel as one object."""

from __future__ import annotations

import dataclasses
import inspect
import math

import pytest

from heliograph.otel import (
    AttributeLimits,
    Backoff,
    ConfigurationError,
    OpenSpanLimits,
    configure,
    instrument,
)
from heliograph.otel import _setup as setup
from heliograph.otel._settings.configuration import InstrumentOptions, Options, resolve_settings
from tests.support.bakery import bakery_catalog


def parameter_defaults(function):
    parameters = inspect.signature(function).parameters
    return {name: parameter.default for name, parameter in parameters.items()}


@pytest.mark.parametrize("function", [configure, instrument])
@pytest.mark.parametrize("keyword", ["redact", "exclude", "drop_spans"])
def test_unknown_keyword_points_to_the_recipes_instead_of_listing_parameters(function, keyword):
    with pytest.raises(TypeError, match="omitting-fields-and-spans") as raised:
        function(**{keyword: ["email"]})

    assert "disabled_hooks" not in str(raised.value)


@pytest.mark.parametrize("function", [configure, instrument])
def test_misspelled_keyword_suggests_the_parameter(function):
    with pytest.raises(TypeError, match="did you mean 'metrics'"):
        function(metric=[])


@pytest.mark.parametrize(
    ("function", "recipient"), [(configure, "start_pipeline"), (instrument, "start_with_providers")]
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


@pytest.mark.parametrize("function", [configure, instrument])
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("open_span_limits", 500),
        ("open_span_limits", OpenSpanLimits(size=None)),
        ("attribute_limits", 100),
        ("attribute_limits", AttributeLimits(text=None)),
        ("baggage", 1),
    ],
)
def test_common_argument_of_the_wrong_type_is_rejected(function, name, value):
    with pytest.raises(ConfigurationError, match=name):
        function(**{"signals": [], name: value})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("backoff", 3),
        ("tail_sampling", 0.1),
        ("sampler", 0.1),
        ("id_generator", "random"),
        ("endpoint", 4318),
        ("headers", "api-key=secret"),
        ("resource_attributes", "team=blue"),
        ("certificate_file", False),
        ("disk_buffer", True),
        ("signals", iter(["logs"])),
        ("health_checks", iter(["/healthz"])),
    ],
)
def test_pipeline_argument_of_the_wrong_type_is_rejected(name, value):
    with pytest.raises(ConfigurationError, match=name) as error:
        configure(**{"endpoint": "none", name: value})

    assert "secret" not in str(error.value)


def test_instrument_rejects_none_as_signals():
    with pytest.raises(ConfigurationError, match="signals"):
        instrument(signals=None)


def test_durations_beyond_the_platform_limit_still_export(telemetry, receiver, monkeypatch):
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", str(2**63 - 1))
    with configure(
        receiver.endpoint(),
        catalogs=bakery_catalog(),
        telemetry=telemetry,
        timeout=1e12,
        metric_interval=1e12,
        exit_timeout=math.inf,
    ) as bridge:
        assert bridge.flush(math.inf)
        with telemetry.span("bakery.bake", {"oven": "stone"}):
            pass

    assert len(receiver.accepted("traces")) == 1


@pytest.mark.medium
def test_open_span_age_of_the_wrong_type_is_reported(caplog):
    with configure("none", signals=[], open_span_limits=OpenSpanLimits(age=None)):
        assert "open_span_limits" in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("attribute_limits", AttributeLimits(text=1e4)),
        ("attribute_limits", AttributeLimits(items=None)),
        ("attribute_limits", AttributeLimits(stacktrace=-1)),
        ("backoff", Backoff(0)),
        ("backoff", Backoff("1")),
        ("backoff", Backoff(math.nan)),
        ("backoff", Backoff(max_delay=None)),
    ],
)
def test_limit_or_delay_that_works_only_in_part_is_reported(caplog, name, value):
    with configure("none", signals=[], **{name: value}):
        assert name in caplog.text


@pytest.mark.medium
def test_valid_limits_and_delays_are_not_reported(caplog):
    limits = AttributeLimits(text=0)
    with configure("none", signals=[], attribute_limits=limits, backoff=Backoff(1, math.inf)):
        assert "attribute_limits" not in caplog.text
        assert "backoff" not in caplog.text


def flags_of(function):
    parameters = inspect.signature(function).parameters
    return [name for name in parameter_defaults(function) if "bool" in parameters[name].annotation]


@pytest.mark.security
@pytest.mark.parametrize("flag", flags_of(configure))
@pytest.mark.parametrize(("text", "value"), [("false", False), ("1", True), ("", False)])
def test_string_as_a_flag_is_parsed(flag, text, value, caplog):
    options = Options(**{flag: text})
    resolve_settings(options, {})

    assert getattr(options, flag) is value
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("function", "flag"),
    [(function, flag) for function in (configure, instrument) for flag in flags_of(function)],
)
def test_other_string_as_a_flag_is_rejected(function, flag, telemetry):
    with pytest.raises(ConfigurationError, match=f"{flag} is 'flase'; .*true or false"):
        function(telemetry=telemetry, **{flag: "flase"})


def test_instrument_parses_a_string_as_a_flag(telemetry):
    default_propagator = telemetry.propagator

    with instrument(telemetry=telemetry, propagate="false"):
        assert telemetry.propagator is default_propagator


def test_string_as_the_flag_of_attribute_limits_is_parsed_or_rejected():
    options = Options(attribute_limits=AttributeLimits(text=9, messages="false"))
    assert options.attribute_limits == AttributeLimits(text=9, messages=False)

    with pytest.raises(ConfigurationError, match="messages='flase'"):
        resolve_settings(Options(attribute_limits=AttributeLimits(messages="flase")), {})


@pytest.mark.parametrize("flag", ["auto_instrument", "transport_spans", "staleness_markers"])
@pytest.mark.parametrize(("text", "value"), [("1", True), ("Yes", True), ("off", False)])
def test_own_variable_accepts_the_spellings_of_an_argument(flag, text, value, caplog):
    settings = resolve_settings(Options(), {f"HELIOGRAPH_{flag.upper()}": text})

    assert getattr(settings, flag) is value
    assert caplog.messages == []


@pytest.mark.parametrize("name", ["AUTO_INSTRUMENT", "REDACT_SECRETS", "STRICT_VARIABLES"])
def test_invalid_flag_in_an_own_variable_is_logged_or_raised_in_strict_mode(name, caplog):
    variables = {f"HELIOGRAPH_{name}": "flase"}

    assert not resolve_settings(Options(), variables).auto_instrument
    [message] = caplog.messages
    assert message.startswith(f"HELIOGRAPH_{name} is 'flase'")
    with pytest.raises(ConfigurationError, match=name):
        resolve_settings(Options(), variables, strict=True)


def test_instrument_logs_an_invalid_redaction_variable(telemetry, monkeypatch, caplog):
    monkeypatch.setenv("HELIOGRAPH_REDACT_SECRETS", "flase")

    instrument(telemetry=telemetry).shutdown()

    assert "HELIOGRAPH_REDACT_SECRETS is 'flase'" in caplog.text
