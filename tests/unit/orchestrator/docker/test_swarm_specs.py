"""Docker's requests to create and join a swarm."""

from __future__ import annotations

from orchestrator.docker.swarm_specs import read_init, read_join


def test_the_data_path_address_reaches_the_node() -> None:
    for read in (read_init, read_join):
        assert read({"DataPathAddr": "eth1"}).data_path_address == "eth1"
        assert read({"DataPathAddr": None}).data_path_address == ""
