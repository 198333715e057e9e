"""`swarmctl network create --driver bridge`."""

from unittest.mock import Mock

import pytest
from swarm.basics.errors import AlreadyExists, Unavailable
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.objects import bridges


def test_a_bridge_does_not_take_the_name_of_an_overlay_and_needs_no_manager() -> None:
    host, spec = Mock(), types.NetworkSpec(name="shop")
    managers = host.session.control.return_value
    managers.call.return_value = control.GetNetworkResponse(network=types.Network(spec=spec))
    with pytest.raises(AlreadyExists):
        bridges.create(host, spec, {})
    host.containers.call.assert_not_called()
    managers.call.side_effect = Unavailable("no manager answers")
    assert bridges.create(host, spec, {})


@pytest.mark.parametrize("option", ["mtu", "com.docker.network.driver.mtu"])
def test_a_bridge_gets_the_mtu_of_its_options(option: str) -> None:
    host = Mock()
    bridges.create(host, types.NetworkSpec(name="shop"), {option: "1400"})
    assert host.containers.call.call_args.args[1].spec.mtu == 1400
