"""The saved form of a container's interfaces."""

from __future__ import annotations

import json
from dataclasses import replace

from agent.network.wiring import Interface, Wiring


def test_endpoint_options_are_saved_where_earlier_releases_skip_them() -> None:
    plain = Interface("n", "eth0", "port", "bridge", 0, "10.0.0.2/24", "02:00:00:00:00:01", 1500, "10.0.0.1", False)
    special = replace(plain, gateway_priority=2, sysctls=("net.ipv4.conf.IFNAME.arp_ignore=2",))
    wiring = Wiring("id", "host", (special,))
    assert Wiring.from_json(wiring.to_json()) == wiring
    assert json.loads(wiring.to_json())["interfaces"][0].keys().isdisjoint({"gateway_priority", "sysctls"})
