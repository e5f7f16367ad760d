# SPDX-License-Identifier: Apache-2.0
"""The rule for listening beyond loopback, which nodes and gateway files share."""

from __future__ import annotations

from heliograph._util.hosts import is_loopback, split_address
from heliograph.partisan.errors import ListenError


def check_listen_address(
    address: str,
    *,
    has_secret: bool,
    has_tls: bool,
    has_networks: bool,
    secret_option: str = "secret=",  # noqa: S107 - an option's name
    networks_option: str = "Admission(networks=...) or --allow",
) -> None:
    """Reject a `host:port` address through which any other machine could join the cluster.

    TLS is sufficient because `Tls` always verifies clients. The options are named in the error.

    Raises:
        ListenError: The address is not on loopback, and nothing restricts who may connect.
    """
    if has_secret or has_tls or has_networks or is_loopback(split_address(address)[0]):
        return
    raise ListenError(
        f"anyone who can reach {address} could join the cluster; set a secret in the environment "
        f"variable HELIOGRAPH_CLUSTER_SECRET or in {secret_option}, or use TLS. A secret splits a "
        "running cluster until every node has it. For a rolling upgrade or Erlang peers, list the "
        f"networks of the peers and of this host in {networks_option}, which also admits "
        "everything behind a listed proxy, NAT or pod network"
    )
