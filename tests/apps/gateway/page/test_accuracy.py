# SPDX-License-Identifier: Apache-2.0
"""The gateway's page doesn't present samples, partial lists or old data as the whole truth."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss.virtual import Refuse, Silence, VirtualDevice
from tests.apps.demo.browser import Browser, Page
from tests.apps.gateway.page.sample_plants import make_unresponsive, sample_plant, serve_plant
from tests.support.gateway import RunningGateway, run_cluster, run_gateway, serve_device
from tests.support.virtual_time import real_time

pytestmark = pytest.mark.slow


@asynccontextmanager
async def gateway_with_page(
    directory: Path, schema: str, values: dict[str, Any], **settings: Any
) -> AsyncIterator[tuple[RunningGateway, VirtualDevice]]:
    async with (
        serve_device(directory, schema, values, **settings) as (device, config),
        run_gateway(directory, {**config, "page": "127.0.0.1:0"}) as gateway,
    ):
        await gateway.wait_for_device("pump")
        yield gateway, device


async def read_page(chromium: Browser, gateway: RunningGateway, fragment: str = "") -> str:
    """Return the text of a real gateway's page."""

    def read(url: str) -> str:
        with chromium.page(url + fragment) as page:
            page.wait("document.querySelector('.live main > *')")
            assert page.errors == []
            return page.text("main")

    return await asyncio.to_thread(read, await gateway.page_url())


def texts(page: Page, selector: str) -> list[str]:
    return page.do(f"[...document.querySelectorAll({selector!r})].map((node) => node.innerText)")


# -- Samples --------------------------------------------------------------------------------------


def test_samples_are_not_presented_as_the_range_of_a_value(chromium: Browser) -> None:
    state = sample_plant(3)
    temperature, load, *_ = state["devices"][0]["values"]
    temperature |= {"curve": [61.3] * 72, "value": 95}
    load["curve"] = [40, 50] * 36
    with serve_plant(state) as url, chromium.page(f"{url}#device=boiler-1") as page:
        page.wait("document.querySelector('.series')")
        assert "61.3" not in page.text("#values")
        assert "samples from 40 to 50 %" in page.text("#values")
        assert "sampled about every 5 min" in page.text("#axis")


def test_group_with_equal_values_shows_no_range(chromium: Browser) -> None:
    state = sample_plant(70)
    for device in state["devices"]:
        device["values"][0]["value"] = 60
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.live summary')")
        summaries = " ".join(texts(page, "summary"))
    assert " 60 " in summaries
    assert "60 to 60" not in summaries


def test_sample_is_not_presented_as_the_last_reading(chromium: Browser) -> None:
    state = sample_plant(3)
    state["devices"][0]["values"][0] |= {"value": None, "missing": "ignored", "since": state["now"]}
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.card')")
        assert page.text(".card .main") == "– °C"


# -- Values and alarms ----------------------------------------------------------------------------


@real_time
async def test_alarm_within_its_hysteresis_says_when_it_clears(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = "input_registers: {temp: {address: 0, codec: int16, unit: Cel}}"
    alarms = {"temp": {"above": 78, "hysteresis": 2}}
    async with gateway_with_page(tmp_path, schema, {"temp": 80}, alarms=alarms) as (run, device):
        await run.wait_for_page(lambda state: state["alarms"])
        assert "is 80 °C\nabove its limit of 78 °C; clears at 76 °C" in await read_page(
            chromium, run
        )
        device["temp"] = 77
        await run.wait_for_page(lambda state: state["alarms"][0]["now"] == 77)
        text = await read_page(chromium, run)
    assert "temp is 77 °C\nwent above its limit of 78 °C; clears at 76 °C" in text


@real_time
async def test_enum_alarm_uses_the_display_name_and_no_number(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = """input_registers:
      mode: {address: 0, enum: {1: heating, 3: lockout}, alarm_above: 2, display_name: Burner}"""
    async with gateway_with_page(tmp_path, schema, {"mode": "lockout"}) as (run, _):
        await run.wait_for_page(lambda state: state["alarms"])
        text = await read_page(chromium, run, "#device=pump")
    assert "pump: Burner is lockout\nconfigured as an alarm state" in text
    assert "alarm for codes above 2" in text


@real_time
async def test_enum_alarm_with_an_unlisted_code_is_not_compared_with_its_limit(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = "input_registers: {mode: {address: 0, enum: {1: heating, 2: lockout}, alarm_above: 1}}"
    async with gateway_with_page(tmp_path, schema, {"mode": "lockout"}) as (run, device):
        await run.wait_for_page(lambda state: state["alarms"])
        device.set_raw("input_register", 0, [9])
        await run.wait_for_page(lambda state: "missing" in state["devices"][0]["values"][0])
        text = await read_page(chromium, run)
    assert "pump: mode was in an alarm state" in text
    assert "cannot decode 9" in text
    assert "limit" not in text


@real_time
async def test_hanging_device_has_a_plain_cause(chromium: Browser, tmp_path: Path) -> None:
    schema = "input_registers: {temp: {address: 0}, level: {address: 200}}"
    settings = {"timeout": 0.2, "attempts": 1}
    async with gateway_with_page(tmp_path, schema, {}, **settings) as (run, device):
        device.inject(Silence())
        await run.wait_for_health(lambda health: "probe" in str(health["devices"]["pump"]))
        text = await read_page(chromium, run)
    assert "pump is not responding\nno response within 0.2 s" in text
    assert not re.search("probe|function", text)


@real_time
async def test_value_that_was_never_supplied_has_a_reason(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = """input_registers:
      energy_import: {address: 0, codec: uint32, unit: W.h, missing: 0}
      energy_export: {address: 2, codec: uint32, unit: W.h}
      spare: {address: 4, codec: uint16, missing: 0}"""
    async with gateway_with_page(tmp_path, schema, {}) as (run, _):
        for fragment in ("", "#device=pump"):
            text = await read_page(chromium, run, fragment)
            reasons = re.findall(".*not reported", text)
            assert reasons == ["0 or not reported", "0 or not reported", "not reported"]
            assert "Needs attention" not in text


@real_time
async def test_total_that_drops_to_zero_is_not_shown_as_a_reading(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = "input_registers: {energy_produced: {address: 0, codec: uint32, unit: W.h}}"
    async with gateway_with_page(tmp_path, schema, {"energy_produced": 8000}) as (run, device):
        device["energy_produced"] = 0
        await run.wait_for_page(lambda state: "missing" in state["devices"][0]["values"][0])
        text = await read_page(chromium, run)
    assert "a lifetime total of 0" in text
    assert "was 0" not in text


@pytest.mark.parametrize("devices", [8, 30, 70])
def test_device_in_alarm_is_marked_wherever_it_is_listed(chromium: Browser, devices: int) -> None:
    state = sample_plant(devices)
    failing, responding, *_ = state["devices"]
    for device in (failing, responding):
        last = {"name": "return_temp", "unit": "Cel", "value": 91, "curve": [], "alarm": True}
        device["values"].append(last)
        alarm = {"side": "above", "limit": 80, "now": 91, "unit": "Cel", "since": state["now"]}
        state["alarms"].append({**alarm, "device": device["name"], "value": "return_temp"})
    make_unresponsive(failing, state["now"], 17)
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#devices')")
        page.do("document.querySelector('summary')?.click()")
        entries = texts(page, "#devices a")
        assert ["alarm" in entry for entry in entries[:3]] == [True, True, False]
        assert "no response" in entries[0]
        assert page.count(".map .raised") == (0 if devices == 8 else 2)
        if devices == 70:
            assert "2 devices with an alarm\n1 of 18 without values" in page.text("summary")
        else:
            assert "91 °C" in entries[1]


@real_time
async def test_missing_values_keep_their_rows_during_silent_hours(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = """input_registers:
      power: {address: 0, codec: uint16}
      temp: {address: 1, codec: uint16}
      stage: {address: 2, enum: {1: heating}}
      level: {address: 100, codec: uint16}"""
    now = datetime.now().astimezone()
    settings = {
        "silent_hours": f"{now - timedelta(hours=2):%H:%M}-{now + timedelta(hours=2):%H:%M}",
        "ignore": {"temp": {"above": 120}},
    }
    values = {"temp": 60, "stage": "heating"}
    async with gateway_with_page(tmp_path, schema, values, **settings) as (run, device):
        device["temp"] = 500
        device.set_raw("input_register", 2, [9])
        device.inject(Refuse(2), names="level")
        await run.wait_for_page(
            lambda state: all(
                value["name"] == "power" or "missing" in value
                for value in state["devices"][0]["values"]
            )
        )
        text = await read_page(chromium, run, "#device=pump")
    assert "pump is missing 3 values: temp, stage, level" in text
    assert len(re.findall(r"since \d\d:\d\d: ", text)) == 3


@real_time
async def test_device_page_shows_exact_values(chromium: Browser, tmp_path: Path) -> None:
    schema = """input_registers:
      energy: {address: 0, codec: uint32, scale: 0.01, unit: kWh}
      serial: {address: 2, codec: uint32}
      temp: {address: 4, codec: float32, unit: Cel}"""
    values = {"energy": 1234567.89, "serial": 20240117, "temp": 61.3}
    async with gateway_with_page(tmp_path, schema, values) as (run, _):
        text = await read_page(chromium, run, "#device=pump")
    assert {"1,234,567.89 kWh", "20240117", "61.3 °C"} <= set(map(str.strip, text.split("\n")))


def test_only_the_chart_of_the_value_in_alarm_is_colored(chromium: Browser) -> None:
    state = sample_plant(3, trouble=True)
    main, load, *_ = state["devices"][1]["values"]
    colors = (
        "[...document.querySelectorAll('.card .line')].map((line) => getComputedStyle(line).stroke)"
    )
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.card')")
        assert len(set(page.do(colors))) == 2
        load["alarm"] = main.pop("alarm")
        state["alarms"][0]["value"] = "load"
        page.wait("document.querySelector('.card .value .alarm')")
        assert len(set(page.do(colors))) == 1


# -- Old data -------------------------------------------------------------------------------------


@pytest.mark.parametrize("width", [360, 1400])
def test_dead_gateway_is_evident_on_a_scrolled_page(chromium: Browser, width: int) -> None:
    with serve_plant(sample_plant(30, trouble=True)) as url:
        page = chromium.page(url, width=width, height=600)
        page.wait("document.querySelector('.live .tile')")
        page.do("document.querySelector('.group:last-child .tile').scrollIntoView()")
    with page:
        page.wait("document.querySelector('#lost')")
        assert (
            page.do(
                """(() => {
                const box = document.querySelector('#lost').getBoundingClientRect();
                return document.elementFromPoint(100, box.y + box.height / 2)?.id;
            })()"""
            )
            == "lost"
        )
        assert page.count(".now:not(.old)") == 0
        assert page.text("#verdict") == "No current data for 30 devices"
        assert "flow_temp was 82.4 °C" in page.text("#needs")
        assert page.text("#needs h2").lower().startswith("needed attention as of")
        assert not re.search("(?<!was )delivering", page.text("main"))


def test_hung_gateways_values_are_old_within_three_seconds(chromium: Browser) -> None:
    with serve_plant(sample_plant(3)) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.live .card')")
        page.call("Fetch.enable")  # the browser stalls every request
        page.wait("document.querySelector('body.waiting')")
        # Timers fire in the order of their deadlines, however busy the machine is.
        assert page.do(
            """new Promise((resolve) => {
                const check = () => document.querySelector('#lost') && resolve(true);
                new MutationObserver(check).observe(document.body, {attributes: true});
                check();
                setTimeout(resolve, 3000, false);
            })"""
        )
        assert page.text("#verdict") == "No current data for 3 devices"
        assert page.count(".now:not(.old)") == 0


def test_outage_of_a_device_is_not_extrapolated_without_the_gateway(chromium: Browser) -> None:
    state = sample_plant(3)
    make_unresponsive(state["devices"][0], state["now"], 0)
    with serve_plant(state) as url:
        page = chromium.page(url)
        page.wait("document.querySelector('.live .card')")
    with page:
        page.wait("document.querySelector('#lost')")
        assert page.text(".card .chip") == "no response for 0 s"


def test_ended_demo_says_that_its_gateways_have_stopped(chromium: Browser) -> None:
    state = sample_plant(6) | {"story": {"text": "Stopping all gateways", "done": 0.9}}
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.card')")
        state["story"] = {"text": "All 10 checks passed.", "done": 1, "ended": True}
        page.wait("document.querySelector('#state').textContent === 'ended'")
        assert "responding" not in page.text("main")
        assert page.text("#lost").startswith("The demo's gateways have stopped.")
        assert page.count(".now:not(.old)") == 0


def test_last_failed_poll_shows_its_age(chromium: Browser) -> None:
    state = sample_plant(3)
    attempt = {"asked": "1 coil from 0", "took": 3000, "said": "no response"}
    state["devices"][0]["tries"] = [{**attempt, "at": state["now"] - 3 * 86_400_000}]
    with serve_plant(state) as url, chromium.page(f"{url}#device=boiler-1") as page:
        page.wait("document.querySelector('#tries')")
        assert "3 days ago" in page.text("#tries")


# -- Partial lists and summaries ------------------------------------------------------------------


@real_time
async def test_card_says_how_many_values_it_omits(chromium: Browser, tmp_path: Path) -> None:
    rows = "".join(f"\n  value_{address}: {{address: {address}}}" for address in range(17))
    async with gateway_with_page(tmp_path, f"input_registers:{rows}", {}) as (run, _):
        assert "4 of 17 values" in await read_page(chromium, run)
        assert "of 17 values" not in await read_page(chromium, run, "#device=pump")


@pytest.mark.parametrize("width", [390, 1400])
def test_tile_says_how_many_values_it_omits(chromium: Browser, width: int) -> None:
    state = sample_plant(9)
    first, second, third, *_ = state["devices"]
    first["value_count"] = 17
    second["values"].append({**second["values"][0], "name": "return_temp"})
    second["value_count"] = 5
    third["value_count"] = 4
    with serve_plant(state) as url, chromium.page(url, width=width) as page:
        page.wait("document.querySelector('.tile')")
        assert texts(page, ".tile .omitted") == ["4 of 17 values", "4 of 5 values"]
        assert all(value["name"] in page.text(".tile") for value in first["values"])


@real_time
async def test_page_says_how_many_problems_a_peer_omits(chromium: Browser, tmp_path: Path) -> None:
    def read_problems(url: str) -> str:
        with chromium.page(url) as page:
            page.wait("document.querySelector('#more')")
            page.click("#more")
            return page.text("#needs")

    def has_all_problems(state: dict[str, Any]) -> bool:
        return any(gateway.get("problems") == 53 for gateway in state["gateways"])

    with socket.socket() as unreachable:
        unreachable.bind(("127.0.0.1", 0))  # it doesn't listen, so it refuses connections
        address = f"127.0.0.1:{unreachable.getsockname()[1]}"
        seeds = {f"absent{number}@127.0.0.1": address for number in range(53)}
        async with serve_device(tmp_path, "input_registers: {temp: {address: 0}}") as (_, config):
            configs = {
                "g1@127.0.0.1": {**config, "page": "127.0.0.1:0"},
                "g2@127.0.0.1": {**config, "cluster": {"seeds": seeds}},
            }
            async with run_cluster(tmp_path, configs) as gateways:
                first = gateways["g1@127.0.0.1"]
                await first.wait_for_page(has_all_problems)
                text = await asyncio.to_thread(read_problems, await first.page_url())
    assert text.count("could not join") == 50
    assert "g2: 3 more problems not shown" in text


@real_time
async def test_rejected_reload_says_how_many_errors_it_has(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = "input_registers: {temp: {address: 0}}"
    async with gateway_with_page(tmp_path, schema, {}) as (run, _):
        run.config |= {f"unknown_{number}": 1 for number in range(5)}
        run.reload()
        await run.wait_for_page(lambda state: state["problems"])
        assert "The log has all 5 errors." in await read_page(chromium, run)


def test_captions_state_the_basis_of_writes_and_latencies(chromium: Browser) -> None:
    state = sample_plant(3)
    state["writes"] *= 100
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#writes')")
        assert "last 100" in page.text("#writes .title")
        assert "p95 of the slowest device" in page.text("#lines .title")


def test_group_summaries_only_count_the_devices_that_they_cover(chromium: Browser) -> None:
    state = sample_plant(72)
    boilers, chillers = state["devices"][:18], state["devices"][18:36]
    for device, temperature in zip(boilers, [10, 100] + [68] * 16, strict=True):
        device["values"][0]["value"] = temperature
    for number, device in enumerate(chillers):  # without a typical value, there is no outlier
        device["values"][0]["value"] = 2**number
    make_unresponsive(chillers[0], state["now"], 17)
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('summary')")
        assert "16 similar devices in its group report about 68 °C" in page.text("#needs")
        assert page.count(".each .low") == 1
        assert texts(page, ".range")[1].endswith("on 17 devices")


def test_filter_finds_the_states_that_the_page_shows(chromium: Browser) -> None:
    state = sample_plant(30, trouble=True)
    make_unresponsive(state["devices"][2], state["now"], 17)
    state["devices"][2] |= {"refused": 4, "demoted": True}
    state["devices"][3]["values"][3]["value"] = "lockout"
    expected = {
        "no response": ["chiller-15"],
        "no values": ["boiler-3"],
        "no value": ["boiler-3", "meter-30"],
        "exception": ["boiler-3"],
        "demoted": ["boiler-3"],
        "alarm": ["boiler-2"],
        "lockout": ["boiler-4"],
    }
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#find')")
        for query, names in expected.items():
            page.write("#find", query)
            assert (query, texts(page, ".tile .head b")) == (query, names)


# -- Legible names --------------------------------------------------------------------------------


@pytest.mark.parametrize("width", [360, 1400])
def test_names_in_a_large_plant_are_not_truncated(chromium: Browser, width: int) -> None:
    state = sample_plant(70)
    for number, device in enumerate(state["devices"]):
        device |= {"name": f"inverter-{number:02}", "group": f"production-hall-{number // 10}"}
    with serve_plant(state) as url, chromium.page(url, width=width) as page:
        page.wait("document.querySelector('summary')")
        page.click("summary")
        page.wait("document.querySelector('.inner a')")
        names = "[...document.querySelectorAll('summary > b, .inner a > :first-child')]"
        assert not page.do(f"{names}.some((name) => name.scrollWidth > name.clientWidth)")


def test_headings_and_flag_names_do_not_break_within_a_word(chromium: Browser) -> None:
    state = sample_plant(3)
    state["devices"][0]["values"][3]["value"] = "low_water_pressure, flue_gas_overtemperature"
    broken_words = """[...document.querySelectorAll('h2, .text .now b')]
        .flatMap((element) => [...element.childNodes].filter((node) => node.data))
        .flatMap((node) => [...node.data.matchAll(/[a-z]+/gi)].filter((word) => {
            const range = new Range();
            range.setStart(node, word.index);
            range.setEnd(node, word.index + word[0].length);
            return range.getClientRects().length > 1;
        }))
        .map(String)"""
    with serve_plant(state) as url, chromium.page(url, width=360) as page:
        page.wait("document.querySelector('#sending')")
        assert page.do(broken_words) == []
        page.click(".card")
        page.wait("document.querySelector('.series')")
        assert page.do(broken_words) == []
