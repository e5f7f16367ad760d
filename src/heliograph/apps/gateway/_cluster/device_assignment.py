# SPDX-License-Identifier: Apache-2.0
"""Failover and load sharing: decides which gateway polls which device. No I/O and no clock.

This uses rendezvous hashing (Thaler and Ravishankar, "A Name-Based Mapping Scheme for Rendezvous",
1996): each gateway has a weight for each device, and the one with the highest weight polls it.
Gateways with the same view of the fleet agree without coordination, and when one joins or fails,
only its own devices move.

Gateways also exchange digests of their device configurations, to enforce two more rules:

- Devices behind the same physical address go to the same gateway, because most serial servers
  accept only one connection.
- There is no failover of a device between gateways that configure it differently.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from hashlib import blake2b
from typing import Final, NamedTuple

from heliograph.modboss.codecs import Codec
lazy from heliograph.apps.gateway._config.gateway_config import DeviceConfig, GatewayConfig
lazy from heliograph.modboss import Mapping as ModbusMapping
lazy from heliograph.modboss import Schema

# Register contents that tell any two encodings apart: small numbers, single bits and extremes.
_SAMPLES: Final = (*range(32), *(1 << bit for bit in range(5, 16)), 0x7FFF, 0xFFFF, 0x4142)

_HANDOVER_TIMEOUT_NS: Final = 10_000_000_000
"""How long to wait for the previous owner to release a device before taking it anyway. Chosen to
exceed the time needed to release several thousand devices."""


class DeviceIdentity(NamedTuple):
    """Two digests of a device's configuration, each 16 hexadecimal digits long."""

    place: str
    """The digest of its physical address. Devices with the same one share a connection."""
    content: str
    """The digest of its physical address, unit ID and schema."""


def identity(device: DeviceConfig) -> DeviceIdentity:
    """Return the digests that must match for a device to fail over between two gateways."""
    place = device.transport.place
    return DeviceIdentity(
        _digest(place), _digest(f"{place}\0{device.unit}\0{_schema_digest(device.schema)}")
    )


def identities(config: GatewayConfig) -> dict[str, DeviceIdentity]:
    """Return the identity of each configured device by name, as sent to the other gateways."""
    return {name: identity(device) for name, device in config.devices.items()}


def _digest(text: str) -> str:
    return blake2b(text.encode("utf-8", "surrogateescape"), digest_size=8).hexdigest()


@lru_cache(maxsize=256)
def _schema_digest(schema: type[Schema]) -> str:
    """Return a digest that is equal for schemas that decode alike, regardless of their source."""
    return _digest("\n".join(sorted(map(_describe_mapping, schema.mappings.values()))))


def _describe_mapping(mapping: ModbusMapping) -> str:
    rest = [0] * (mapping.address_count - 1)
    layout = [mapping.name, mapping.object_type, mapping.starting_address, mapping.address_count]
    if not isinstance(mapping.codec, Codec):  # a custom codec may have side effects
        return repr([*layout, mapping.unit, mapping.codec_name])
    # An enum's named numbers may not be among the samples.
    named: Iterable[int] = () if rest else getattr(mapping.codec, "numbers", tuple)()
    values = []
    for sample in (*_SAMPLES, *(number & 0xFFFF for number in named)):
        try:
            values.append(_stable_repr(mapping.decode([sample, *rest])))
        except Exception:  # noqa: BLE001 - a user's subclass can reject a sample with any exception
            values.append("")
    return repr([*layout, mapping.unit, values])


def _stable_repr(value: object) -> str:
    """Return a representation of a value that is identical in every process."""
    if isinstance(value, set | frozenset):  # iteration order varies between processes
        return repr(sorted(map(repr, value)))
    # The default repr contains the object's memory address.
    return type(value).__qualname__ if type(value).__repr__ is object.__repr__ else repr(value)


type File = "dict[str, DeviceIdentity]"
"""The identity of each device in one gateway's file, by device name."""


def weight(device: str, gateway: str) -> int:
    """Return a gateway's weight for a device: a 64-bit BLAKE2b hash of both names."""
    # NUL is a safe separator, because names can't contain it.
    digest = blake2b(f"{gateway}\0{device}".encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big")


def owner(device: str, gateways: Iterable[str]) -> str | None:
    """Return the gateway that polls a device, or None if there are no gateways."""
    # Ties are broken by name, so that the result doesn't depend on the order of `gateways`.
    return max(gateways, key=lambda gateway: (weight(device, gateway), gateway), default=None)


def differing_devices(one: File, other: File) -> list[str]:
    """Return the devices that differ between two gateway files, or that only one of them has."""
    return sorted(name for name in {*one, *other} if one.get(name) != other.get(name))


def assigned_devices(me: str, living: Collection[str], files: Mapping[str, File]) -> frozenset[str]:
    """Return the devices that the gateway `me` should poll.

    `living` must include `me`. `files` also contains the files of gateways that have stopped.
    """
    # A gateway's file can be missing until its next `hello`, as after a restart between the two.
    files = {**dict.fromkeys(living, files[me]), **files}
    names_by_place: dict[str, set[str]] = defaultdict(set)
    for gateway in living:
        for name, device in files[gateway].items():
            names_by_place[device.place].add(name)

    assigned: set[str] = set()
    for name, device in files[me].items():
        if any(file.get(name, device) != device for file in files.values()):
            poller = _owner_of_disputed_device(name, device, living, files)
        else:
            poller = _owner_by_address(name, names_by_place[device.place], living, files)
        if poller == me:
            assigned.add(name)
    return frozenset(assigned)


def _owner_of_disputed_device(
    name: str, device: DeviceIdentity, living: Collection[str], files: Mapping[str, File]
) -> str | None:
    """Return the gateway that polls `device` although other files configure its name differently.

    A failover could read a different physical device, so only the configuration of the
    highest-weighted gateway is polled. For any other, the result is None.
    """
    authority = owner(name, [gateway for gateway in files if name in files[gateway]])
    if authority is None or files[authority][name] != device:
        return None
    return owner(name, [gateway for gateway in living if files[gateway].get(name) == device])


def _owner_by_address(
    name: str, same_address: set[str], living: Collection[str], files: Mapping[str, File]
) -> str | None:
    """Return the gateway that polls a device, preferring one that has all at its address."""
    counts = {gateway: len(same_address & files[gateway].keys()) for gateway in living}
    max_count = max(counts.values())
    candidates = [gateway for gateway, count in counts.items() if count == max_count]
    preferred = owner(min(same_address), candidates)
    if preferred is not None and name in files[preferred]:
        return preferred
    return owner(name, [gateway for gateway in living if name in files[gateway]])


class Sharing:
    """Tracks which devices one gateway polls as other gateways join and leave.

    A device that is reassigned to another gateway is released immediately. A newly assigned device
    is taken once membership has been stable for `takeover_delay` and the previous owner reports
    that it has released the device, because many devices accept only one connection.

    Args:
        me: This gateway's name.
        takeover_delay: How long membership must be stable, in nanoseconds.

    Attributes:
        mine: The devices that this gateway polls.
        living: The gateways that share the devices, including this one.
        due: When to call `take` next at the latest, on the clock passed to `see`, or None if no
            device is pending.
    """

    def __init__(
        self,
        me: str,
        takeover_delay: int,
    ) -> None:
        self.mine: frozenset[str] = frozenset()
        self.living: frozenset[str] = frozenset({me})
        self.due: int | None = None
        self._me = me
        self._takeover_delay = takeover_delay
        self._takeover_at = 0
        """When the takeover delay ends."""
        self._wanted: frozenset[str] = frozenset()

    def see(self, files: Mapping[str, File], others: Iterable[str], now: int) -> frozenset[str]:
        """Recompute the assignment from the current devices and live gateways.

        Args:
            files: Each gateway's device identities, including this one's.
            others: The other live gateways.
            now: The current time, in nanoseconds.

        Returns:
            The devices to release now.
        """
        self.living = frozenset(others) | {self._me}
        self._wanted = assigned_devices(self._me, self.living, files)
        released = self.mine - self._wanted
        self.mine &= self._wanted
        self._takeover_at = now + self._takeover_delay
        self.due = self._takeover_at if self._wanted - self.mine else None
        return released

    def take(self, now: int, held: Collection[str] = frozenset()) -> frozenset[str]:
        """Return the devices to start polling now. There are none during the takeover delay.

        `held` lists the devices that other gateways report polling. These are skipped, but only
        until a timeout, because the message about their release may have been lost.
        """
        if self.due is None or now < self._takeover_at:
            return frozenset()
        latest = self._takeover_at + _HANDOVER_TIMEOUT_NS
        missing = self._wanted - self.mine
        taken = missing if now >= latest else missing - frozenset(held)
        self.mine |= taken
        self.due = latest if missing - taken else None
        return taken

    def drop(self, devices: Iterable[str]) -> frozenset[str]:
        """Mark devices as not polled, so that they are taken again. Return those that were."""
        dropped = self.mine & frozenset(devices)
        self.mine -= dropped
        return dropped
