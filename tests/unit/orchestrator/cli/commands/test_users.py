"""What the commands for users and identity providers print."""

import pytest
from swarm.basics.packing import packed
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import Cluster, ClusterSpec
from swarm.v1.users_pb2 import User


@pytest.mark.parametrize("firewall", [True, False])
@pytest.mark.parametrize("command", ["user create ann --admin", "provider create corp --issuer=https://login.test"])
def test_a_new_way_to_log_in_names_the_ports_that_it_opens(swarmctl, script, command, firewall):
    cluster = Cluster(spec=ClusterSpec(firewall=firewall))
    script.answers["GetCluster"] = lambda _: control.GetClusterResponse(cluster=cluster)
    script.answers["CreateObject"] = lambda _: control.ObjectResponse(object=packed(User(id="new")))
    result = swarmctl(*command.split())
    assert result.out == "new\n"
    assert ("open to all addresses" in result.err) == firewall


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("login swarm://m1/digest/hunter2", "swarmctl user login"),
        ("user login https://console.test/login?token=hunter2", "browser"),
    ],
)
def test_an_invitation_in_the_wrong_place_gets_directions_and_is_not_repeated(swarmctl, command, advice):
    result = swarmctl(*command.split())
    assert advice in result.err and "hunter2" not in result.err
