"""The saved form of a container's interfaces."""

import json
from dataclasses import replace

from agent.network.wiring import Interface, OpenPort, Wiring


def test_a_wiring_is_read_as_it_was_saved() -> None:
    plain = Interface("n", "eth0", "port", "bridge", 0, "10.0.0.2/24", "02:00:00:00:00:01", 1500, "10.0.0.1", False)
    special = replace(plain, gateway_priority=2, sysctls=("net.ipv4.conf.IFNAME.arp_ignore=2",))
    wiring = Wiring("id", "host", (special,), ports=(OpenPort("tcp", 2, 80, "::1"), OpenPort("tcp", 1, 80)))
    assert Wiring.from_json(wiring.to_json()) == wiring


def test_a_wiring_of_level_10_is_read_with_its_options_and_ipv6_ports() -> None:
    plain = Interface("n", "eth0", "port", "bridge", 0, "10.0.0.2/24", "02:00:00:00:00:01", 1500, "10.0.0.1", False)
    wiring = Wiring("id", "host", (replace(plain, gateway_priority=2),), ports=(OpenPort("tcp", 2, 80, "::1"),))
    stored = json.loads(wiring.to_json())
    stored["ipv6_ports"] = stored.pop("ports")
    stored["options"] = {"eth0": {name: stored["interfaces"][0].pop(name) for name in ("gateway_priority", "sysctls")}}
    assert Wiring.from_json(json.dumps(stored)) == wiring
