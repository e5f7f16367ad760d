# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
#
# Sourcing this file defines `isolated`, a prefix that runs a command in a network namespace that only has loopback.
# It exits with 69 if that namespace can't be created.

PATH=$PATH:/usr/sbin # for `ip`
isolated=(unshare --net)
((EUID == 0)) || isolated+=(--map-root-user)
isolated+=(sh -ec 'ip link set lo up; exec "$@"' sh)
if ! problem=$("${isolated[@]}" true 2>&1); then
    echo "couldn't check: no network namespace is available ($problem); run this as root on Linux, with iproute2" >&2
    exit 69
fi
