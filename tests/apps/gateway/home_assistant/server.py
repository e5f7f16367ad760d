# SPDX-License-Identifier: Apache-2.0
"""Runs Home Assistant with MQTT and statistics, and without its onboarding.

    PYTHON server.py DIRECTORY HTTP_PORT BROKER_PORT

Once it is ready, it writes an administrator's token to DIRECTORY/token. Each line of standard
input, `ENTITY START FIRST LAST`, records the statistics of a past hour. START is in seconds since
the epoch, and FIRST and LAST are the counter's values at the start and the end of the hour.
"""

import asyncio
import datetime as dt
import sys
from pathlib import Path
from types import MappingProxyType

from homeassistant import bootstrap, loader
from homeassistant.auth import auth_manager_from_config
from homeassistant.auth.const import GROUP_ID_ADMIN
from homeassistant.config_entries import ConfigEntries, ConfigEntry
from homeassistant.const import MAJOR_VERSION
from homeassistant.core import HomeAssistant
from homeassistant.helpers import recorder as recorder_helper
from homeassistant.setup import async_setup_component


async def start(directory: Path, http_port: int, broker_port: int) -> HomeAssistant:
    """Start Home Assistant, and write its token file."""
    (directory / "configuration.yaml").touch()
    home = HomeAssistant(str(directory))
    loader.async_setup(home)
    home.config_entries = ConfigEntries(home, {})
    home.config.skip_pip = True
    await bootstrap.async_load_base_functionality(home)
    home.auth = await auth_manager_from_config(home, [{"type": "homeassistant"}], [])
    recorder_helper.async_initialize_recorder(home)
    components = {
        "homeassistant": {},
        "http": {"server_host": ["127.0.0.1"], "server_port": http_port},
        "recorder": {"db_url": f"sqlite:///{directory}/home.db"},
        "websocket_api": {},
        "config": {},
        "sensor": {},
    }
    for name, settings in components.items():
        assert await async_setup_component(home, name, {name: settings}), name
    # Otherwise it adds statistics every five minutes, and `simulate_hour` builds on their sums.
    recorder_helper.get_instance(home).async_periodic_statistics = lambda: None
    version_options = {} if MAJOR_VERSION < 2025 else {"subentries_data": ()}
    mqtt = ConfigEntry(
        data={"broker": "127.0.0.1", "port": broker_port},
        discovery_keys=MappingProxyType({}),
        domain="mqtt",
        minor_version=1,
        options={},
        source="user",
        title="broker",
        unique_id=None,
        version=1 if MAJOR_VERSION < 2025 else 2,
        **version_options,
    )
    await home.config_entries.async_add(mqtt)
    await home.async_start()
    user = await home.auth.async_create_user("operator", group_ids=[GROUP_ID_ADMIN])
    refresh = await home.auth.async_create_refresh_token(
        user,
        client_name="tests",
        token_type="long_lived_access_token",
        access_token_expiration=dt.timedelta(days=1),
    )
    (directory / "token.new").write_text(home.auth.async_create_access_token(refresh))
    (directory / "token.new").rename(directory / "token")
    return home


async def simulate_hour(
    home: HomeAssistant, entity: str, hour: int, first: float, last: float
) -> None:
    """Record a past hour's statistics, as if Home Assistant had been running."""
    from homeassistant.components.recorder import get_instance
    from homeassistant.components.recorder.tasks import StatisticsTask

    recorder = get_instance(home)
    for minute, value in ((0, first), (55, last)):
        at = dt.datetime.fromtimestamp(hour + 60 * minute, dt.UTC)
        attributes = home.states.get(entity).attributes
        stamp = (at + dt.timedelta(minutes=1)).timestamp()
        home.states.async_set(entity, str(value), attributes, timestamp=stamp)
        await home.async_block_till_done()
        await recorder.async_block_till_done()
        recorder.queue_task(StatisticsTask(at, False))
        await recorder.async_block_till_done()


async def main() -> None:
    home = await start(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
    while line := await asyncio.to_thread(sys.stdin.readline):
        entity, hour, first, last = line.split()
        await simulate_hour(home, entity, int(hour), float(first), float(last))
        print("recorded", flush=True)
    await home.async_stop(force=True)


if __name__ == "__main__":
    asyncio.run(main())
