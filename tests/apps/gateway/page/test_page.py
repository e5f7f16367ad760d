# SPDX-License-Identifier: Apache-2.0
"""The content and the navigation of the gateway's page, in a browser."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import pytest

from heliograph.modboss.virtual import Refuse
from tests.apps.demo.browser import Browser
from tests.apps.gateway.page.sample_plants import (
    SLOW_LINE_PROBLEM,
    make_unresponsive,
    sample_plant,
    serve_plant,
    with_cluster,
)
from tests.support.gateway import run_gateway, serve_device
from tests.support.ports import free_port
from tests.support.virtual_time import real_time
from tests.web.page.layout_checks import wait_across_reload

pytestmark = pytest.mark.slow


def test_healthy_plant_needs_no_attention(chromium: Browser) -> None:
    with serve_plant(sample_plant(3)) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.card')")
        assert page.text("#verdict").split("\n") == [
            "All 3 devices are responding",
            "",
            "No alarms. Exports are being delivered.",
        ]
        assert page.count("#needs") == 0
        assert page.do("document.title") == "dairy north"


@real_time
async def test_real_gateway_shows_a_string_value(chromium: Browser, tmp_path: Path) -> None:
    # The other tests use sample data, which could differ from what a gateway returns.
    schema = """input_registers:
      temp: {address: 0, codec: int16, unit: Cel}
      serial: {address: 1, codec: text, count: 2}"""

    def check_page(url: str) -> None:
        with chromium.page(f"{url}#device=pump") as page:
            page.wait(
                "document.querySelectorAll('.series').length || document.body.matches('.lost')"
            )
            assert "AB12" in page.text("#values")
            page.click("#back")
            page.wait("document.querySelector('.live #writes')")
            assert not re.search("undefined|NaN|null", page.text("body"))
            assert page.errors == []

    async with (
        serve_device(tmp_path, schema, {"serial": "AB12"}) as (_, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        await run.wait_for_page(lambda state: state["devices"][0]["state"] == "ok")
        await asyncio.to_thread(check_page, await run.page_url())


@real_time
async def test_details_show_a_working_groups_long_value_in_full(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = """input_registers:
      axis: {address: 0, codec: uint16}
      model: {address: 1, codec: text, count: 20}
      broken: {address: 100, codec: uint16}"""
    values = {"axis": 7, "model": "CIRCULATION-PUMP-2000-SERIES-B"}
    groups = {
        "working": {"every": 0.2, "names": list(values)},
        "failing": {"every": 1, "names": ["broken"]},
    }

    def check_page(url: str) -> None:
        with chromium.page(url) as page:
            page.wait("document.querySelector('#sending')")
            assert "not being exported" not in page.text("#sending")
            page.click(".card")
            page.wait("document.querySelector('#axis')")
            assert "Some of its values" in page.text("#values .whole")
            assert (page.count("#values .now"), page.count("#values .old")) == (2, 0)
            assert page.do(
                "[...document.querySelectorAll('.now')]"
                ".every((node) => node.scrollWidth <= node.clientWidth)"
            )
            assert page.errors == []

    async with serve_device(tmp_path, schema, values, groups=groups) as (device, document):
        device.inject(Refuse(4), names="broken")
        document |= {"page": "127.0.0.1:0", "health": "127.0.0.1:0", "prometheus": True}
        async with run_gateway(tmp_path, document) as run:
            await run.wait_for_page(
                lambda state: any("current" in value for value in state["devices"][0]["values"])
            )
            await asyncio.to_thread(check_page, await run.page_url())


def test_problems_come_with_troubleshooting_hints(chromium: Browser) -> None:
    with serve_plant(sample_plant(30, trouble=True)) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#needs')")
        assert page.text("h1").split("\n") == ["1 alarm", "1 of 30 devices is not responding"]
        text = page.text("#needs")
        for expected in (
            "boiler-2: flow_temp is 82.4 °C",
            "chiller-15 is not responding",
            "6 other devices on the same line are responding, so check this device",
            "unit ID (16)",
            "10.0.4.13 is too slow for its 8 devices",
            "41,200 items are queued on disk, with capacity for 29 days at this rate.",
            "Nothing has been lost.",
            "meter-30 has no value for load",
        ):
            assert expected in text
        assert "was " in page.text(".tile.failing")


def test_page_reports_a_full_disk_and_lost_readings(chromium: Browser) -> None:
    state = sample_plant(30, trouble=True)
    [collector] = state["sending"]
    collector["unkept"] = "the disk is full"
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#needs')")
        assert "41,200 items are queued, and some may be lost: the disk is full." in page.text(
            "#needs"
        )
        assert not re.search("Nothing has been lost|capacity for 29 days", page.text("main"))

        lost = "2,000 items for the collector were lost."
        collector |= {"unkept": "", "lost": 2000}
        page.wait(f"document.querySelector('#needs').textContent.includes({lost!r})")
        assert "Nothing has been lost" not in page.text("main")

        collector |= {"away": 0, "waiting": 0}
        page.wait("document.querySelector('#sending .good')")
        assert page.text("#verdict .under") == lost
        assert lost in page.text("#sending")


@real_time
async def test_real_gateway_shows_alarms_and_missing_values(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = """input_registers:
      grid: {address: 0, codec: uint16, scale: 0.01, alarm_below: 49.98}
      faults: {address: 1, flags: {0: hot, 1: dry}, alarm_above: 0}
      probe: {address: 2, codec: uint16, missing: 0, alarm_above: 9}
      stage: {address: 3, enum: {1: heating}}
      spare: {address: 4, codec: uint16, missing: 0}"""

    def check_page(url: str) -> None:
        with chromium.page(url) as page:
            page.wait("document.querySelector('#needs')")
            headlines = (
                "[...document.querySelectorAll('.what')].map((node) => node.firstChild.data)"
            )
            assert sorted(text.strip() for text in page.do(headlines)) == [
                "pump is missing 2 values: probe, stage",
                "pump: faults is dry",
                "pump: grid is 49.97",
            ]
            assert "below its limit of 49.98" in page.text("#needs")
            assert "was" not in page.text("#devices")

    values = {"grid": 49.97, "faults": {"dry"}}
    async with (
        serve_device(tmp_path, schema, values) as (_, document),
        run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run,
    ):
        await run.wait_for_page(lambda state: len(state["alarms"]) == 2)
        await asyncio.to_thread(check_page, await run.page_url())


def test_implausible_value_needs_attention(chromium: Browser) -> None:
    state = sample_plant(3)
    state["devices"][0] |= {"doubt": "frequency is 500 Hz: a grid has 50 or 60 Hz", "doubted": 2}
    state["devices"][0]["doubted_since"] = state["now"]
    state["devices"][0]["values"][0]["implausible"] = True
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#needs')")
        assert "reports 2 implausible values" in page.text("#needs")
        assert "frequency is 500 Hz" in page.text("#needs")
        assert page.text("#needs .num").startswith("since ")
        assert page.text("h1").startswith("1 device reports implausible values")
        assert (page.count("h1 .good"), page.count(".card .now.implausible")) == (0, 1)


def test_unresponsive_line_is_one_entry(chromium: Browser) -> None:
    state = sample_plant(30)
    for device in state["devices"]:
        if device["group"] == "cold store":
            make_unresponsive(device, state["now"], 17)
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#needs')")
        assert page.count("#needs a") == 1
        assert "None of the 7 devices behind 10.0.4.12 is responding" in page.text("#needs")


def test_sleeping_device_needs_no_attention(chromium: Browser) -> None:
    state = sample_plant(3)
    make_unresponsive(state["devices"][0], state["now"], 60, "silent")
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.card')")
        assert page.text("h1") == "2 of 3 devices are responding, 1 is asleep"
        assert "asleep since" in page.text(".card")
        assert page.count("#needs") == 0


def test_cluster_shows_device_assignments_and_down_gateways(chromium: Browser) -> None:
    state = with_cluster(sample_plant(6))
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#needs')")
        assert page.text("h1") == "5 of 6 devices are responding, 1 unknown"
        assert re.fullmatch(
            r"g1 polls 3 devices\ng2 down since .*\ng3 polls 2 devices", page.text(".gateways")
        )
        assert "g2 is down\nDevices that no other gateway has taken over: boiler-1." in page.text(
            "#needs"
        )
        assert page.text(".card.elsewhere .main").startswith("was ")
        assert page.text(".card.ok .by") == "g1"

        assert page.text("#told") == "g2 was killed."
        state["story"] = {"text": "All 10 checks passed.", "done": 1, "ended": True}
        page.wait("document.querySelector('#state').textContent === 'ended'")
        assert (page.text("#told"), page.count(".card")) == ("All 10 checks passed.", 6)
        assert page.errors == []

        page.call("Network.enable")
        page.call("Network.setBlockedURLs", {"urls": ["*"]})  # as when the demo has exited
        page.wait("document.querySelector('#state').title")
        assert page.text("#state") == "ended"
        assert "not responding" not in page.text("#lost")


def test_delivery_summary_depends_on_every_gateway(chromium: Browser) -> None:
    state = sample_plant(3)
    [collector] = state["sending"]
    other = {"name": "g2", "state": "mute", "devices": 0}
    state["gateways"].append(other)
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.card')")
        assert page.text("#verdict .under") == "No alarms."
        assert "g2 polls 0 devices, but is not reporting" in page.text(".gateways")
        for part in ("#lines", "#sending", "#clients", "#writes"):
            assert "g2 is not reporting and is not included here." in page.text(part)

        other["state"] = "running"
        away = {**collector, "away": state["now"], "waiting": 5}
        broker = {**away, "to": "MQTT broker", "noun": "reading", "earlier": True}
        state["sending"] = [away, {**away, "gateway": "g2"}, {**broker, "gateway": "g2"}]
        page.wait("document.querySelector('#needs')")
        assert page.text("#verdict .under") == (
            "No alarms. 10 items are queued for the collector. "
            "At least 5 readings are queued for the MQTT broker."
        )
        assert "The collector of g2 is unavailable" in page.text("#needs")
        assert page.errors == []


def test_outlier_is_reported_only_if_similar_devices_agree(chromium: Browser) -> None:
    state = sample_plant(40)
    meters = [device["values"][0] for device in state["devices"] if device["group"] == "energy"]
    meters[0]["value"] = 12.0
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#needs')")
        assert "meter-31 reports 12 kW power" in page.text("#needs")
        for number, meter in enumerate(meters):
            meter["value"] = 2.0**number
        page.wait("!document.querySelector('#needs')")


def test_page_explains_startup_and_an_empty_configuration(chromium: Browser) -> None:
    state = sample_plant(30)
    for device in state["devices"]:
        device |= {"state": "starting", "values": [], "age": None}
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#devices')")
        assert page.text("h1") == "Reading 30 devices for the first time"
        state["devices"] = []
        page.wait("document.querySelector('#empty')")
        assert "heliograph gateway init" in page.text("main")
        assert page.errors == []


def test_page_is_navigable_by_keyboard(chromium: Browser) -> None:
    with serve_plant(sample_plant(30, trouble=True)) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#needs')")
        page.press("Tab", "Enter", "ArrowDown", "Enter")
        page.wait("document.querySelector('#subject')")
        assert page.text("#subject") == "chiller-15"
        assert page.do("decodeURIComponent(location.hash)") == "#device=chiller-15"
        page.press("Escape")
        page.wait("document.querySelector('#find')")
        page.press("/")
        page.wait("document.activeElement.id === 'find'")
        page.call("Input.insertText", {"text": "no response"})
        page.wait("document.querySelectorAll('.tile').length === 1")
        page.press("Tab", "Enter")
        page.wait("document.querySelector('#subject')?.textContent === 'chiller-15'")


def test_update_keeps_the_elements_and_the_focus(chromium: Browser) -> None:
    state = sample_plant(30, trouble=True)
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.tile')")
        page.do("document.querySelector('.tile').focus()")
        page.do("window.tiles = () => [...document.querySelectorAll('.tile')]")
        page.do("window.before = tiles()")
        state["devices"][0]["values"][0]["value"] = 61.7
        state["alarms"] = []
        page.wait("document.querySelector('.tile .now').textContent.trim() === '61.7 °C'")
        assert page.do("document.activeElement === before[0]")
        assert page.do("tiles().every((tile, index) => tile === before[index])")


def test_url_fragment_selects_a_device(chromium: Browser) -> None:
    state = sample_plant(300)
    with serve_plant(state) as url, chromium.page(f"{url}#device=boiler-7") as page:
        page.wait("document.querySelector('.series')")
        assert page.text("#subject") == "boiler-7"
        assert page.count(".series") == 4
        page.do("location.hash = 'device=gone'")
        page.wait("document.querySelector('#gone')")
        page.click("#back")
        page.wait("document.querySelectorAll('summary').length === 4")
        page.click("summary")
        page.wait("document.querySelectorAll('.inner a').length === 75")


@pytest.mark.parametrize("go_back", ["document.querySelector('#back').click()", "history.back()"])
def test_returning_from_a_device_restores_the_position(chromium: Browser, go_back: str) -> None:
    link = "#devices a[data-key='meter-50']"
    with (
        serve_plant(sample_plant(60)) as url,
        chromium.page(f"{url}#devices", width=390) as page,
    ):
        page.wait("document.querySelector('.tile')")
        page.do(f'document.querySelector("{link}").scrollIntoView({{block: "center"}})')
        position = page.do("scrollY")
        page.click(link)
        page.wait("document.querySelector('#subject')")
        page.do(go_back)
        page.wait("document.querySelector('.tile')")
        assert page.do("scrollY") == position > 2000
        assert page.do("document.activeElement.dataset.key") == "meter-50"

        page.click(link)
        page.wait("document.querySelector('#subject')")
        page.click("nav a[href='#devices']")
        page.wait("document.querySelector('.tile')")
        assert 0 <= page.do("document.querySelector('#devices').getBoundingClientRect().top") < 100


@real_time
async def test_rotated_token_leads_to_the_login_form(chromium: Browser, tmp_path: Path) -> None:
    async with (
        serve_device(tmp_path, "input_registers: {temp: {address: 0}}") as (_, document),
        run_gateway(tmp_path, {**document, "page": f"127.0.0.1:{free_port()}"}) as run,
    ):
        with await asyncio.to_thread(chromium.page, await run.page_url()) as page:
            await asyncio.to_thread(page.wait, "document.querySelector('.card')")
            (tmp_path / "gateway.page").unlink()
            await run.restart()
            await asyncio.to_thread(wait_across_reload, page, "document.querySelector('#login')")
            assert page.do("location.pathname") == "/"


def test_page_reports_an_outage_and_reconnects(chromium: Browser) -> None:
    state = sample_plant(3)
    port = free_port()
    with serve_plant(state, port) as url:
        page = chromium.page(url)
        page.wait("document.querySelector('.live .card')")
    with page:
        page.wait("document.querySelector('body.lost')")
        assert re.fullmatch(r"no response since \d\d:\d\d, retrying", page.text("#state"))
        assert page.count(".card") == 3
        assert page.text("#lost").startswith("The gateway is not responding. Showing data from ")
        assert page.do("document.title") == "no response · dairy north"
        with serve_plant(state, port):
            page.wait("document.querySelector('body.live')")


def test_hanging_gateway_is_not_shown_as_live(chromium: Browser) -> None:
    with serve_plant(sample_plant(3)) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.live .card')")
        # The page's timers run ten times as fast, and the browser stalls every request.
        page.do("((later) => { setTimeout = (work, time) => later(work, time / 10); })(setTimeout)")
        page.do(
            "window.seen = new Set(); new MutationObserver(() => seen.add(document.body.className))"
            ".observe(document.body, {attributes: true})"
        )
        page.call("Fetch.enable")
        page.wait("document.querySelector('#lost')")
        assert page.do("seen.has('waiting')")
        age = "document.querySelector('.card .head .num').textContent"
        page.wait(f"{age} !== {page.do(age)!r}")


def test_hints_name_causes_instead_of_their_symptoms(chromium: Browser) -> None:
    state = sample_plant(30)
    rejecting, unresponsive = state["devices"][0], state["devices"][10]
    for device in (rejecting, unresponsive):
        make_unresponsive(device, state["now"], 17)
    rejecting |= {"refused": 4, "failure": "exception 4"}
    for line, busy in zip(state["lines"][1:], (0.9, 0.1, 0.1), strict=True):
        line |= {"problem": SLOW_LINE_PROBLEM, "busy": busy}
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#needs')")
        assert page.text("h1") == "2 of 30 devices return no values"
        headlines = "[...document.querySelectorAll('.what')].map((node) => node.firstChild.data)"
        assert page.do(headlines) == [
            "chiller-11 is not responding",
            "boiler-1 rejects read requests",
            "Polls were skipped on 2 connections",
        ]
        assert "The connection works, so check the device's display" in page.text("#needs")


def test_hints_name_invalid_responses_and_timeouts(chromium: Browser) -> None:
    state = sample_plant(30)
    make_unresponsive(state["devices"][0], state["now"], 17)
    state["devices"][0] |= {"refused": "invalid", "failure": "lower `max_batch_reads`"}
    state["lines"][1] |= {"problem": "50% were skipped, as timeouts took 30 s", "busy": 0.1}
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('#needs')")
        text = page.text("#needs")
    assert "boiler-1 sends invalid responses" in text
    assert "timeouts took 30 s" in text
    assert "power" not in text
    assert "load" not in text


def test_markup_in_names_is_shown_as_text(chromium: Browser) -> None:
    state = sample_plant(3)
    state["devices"][0] |= {"name": "<img src=x onerror=alert(1)>", "group": "<b>hall</b>"}
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.card')")
        assert page.text(".card b") == "<img src=x onerror=alert(1)>"
        assert page.errors == []


def test_device_page_has_a_filter_an_axis_and_settings_last(chromium: Browser) -> None:
    state = sample_plant(12)
    noise = {"unit": "Hz", "value": 50.02, "curve": [50.02, 49.99] * 36}
    state["devices"][0]["values"] += [{**noise, "name": f"grid_{index}"} for index in range(5)]
    state["devices"][0]["values"] += [{**noise, "name": "x", "label": "Limit", "secondary": True}]
    with serve_plant(state) as url, chromium.page(f"{url}#device=boiler-1") as page:
        page.wait("document.querySelector('#secondary')")
        assert page.text("#secondary + .series b") == "Limit"
        assert len(re.findall(r"\d\d:\d\d", page.text("#axis"))) == 3
        page.press("/")
        page.call("Input.insertText", {"text": "GRID_3"})
        page.wait("document.querySelectorAll('.series').length === 1")
        assert page.text(".series .now") == "50.02 Hz"
        assert page.do("document.querySelector('.series .line').getBBox().height") < 3  # of 30
        page.click("#back")
        page.wait("document.querySelectorAll('.tile').length === 12")
        assert (page.do("document.querySelector('#find').value"), page.errors) == ("", [])


def test_tiles_do_not_truncate_names(chromium: Browser) -> None:
    state = sample_plant(30)
    for device in state["devices"]:
        device["name"] = f"huawei-smartlogger-building-north-{device['name']}"
        device["values"][0]["name"] = "WP_Heizkreis_Istwerte_kombiniert_Vorlauf_2"
    make_unresponsive(state["devices"][0], state["now"], 17)
    with serve_plant(state) as url, chromium.page(url) as page:
        page.wait("document.querySelector('.tile')")
        names = "[...document.querySelectorAll('.tile .head b, .tile .name')]"
        assert page.do(f"{names}.filter((name) => name.scrollWidth > name.clientWidth).length") == 0


@real_time
async def test_real_gateway_shows_a_disabled_device_and_long_integers(
    chromium: Browser, tmp_path: Path
) -> None:
    schema = """input_registers:
      serial: {address: 0, codec: uint64}
      batch: {address: 4, codec: uint64}"""
    values = {"serial": 1234567890123456, "batch": 1234567890123}

    def check_page(url: str) -> None:
        with chromium.page(url) as page:
            page.wait("document.querySelector('#needs')")
            assert "1 turned off" in page.text("#verdict")
            assert "twin is turned off" in page.text("#needs")
            assert "1234567890123456" in page.text("body")
            assert "1234567890123" in page.text("body").split()
            assert "1 device," in page.text("#lines")
            page.click(".card.disabled")
            page.wait("document.querySelector('#about-device')")
            assert "requests in the last" not in page.text("#about-device")
            assert page.errors == []

    async with serve_device(tmp_path, schema, values) as (_, document):
        document["devices"]["twin"] = document["devices"]["pump"]
        async with run_gateway(tmp_path, {**document, "page": "127.0.0.1:0"}) as run:
            await run.wait_for_device("pump")
            await asyncio.to_thread(check_page, await run.page_url())
