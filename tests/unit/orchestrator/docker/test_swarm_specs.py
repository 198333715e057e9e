"""Docker's requests to create and join a swarm."""

from swarm.v1.types_pb2 import ClusterSpec

from orchestrator.docker.swarm_specs import read_init, read_join, recovered_spec


def test_the_data_path_address_reaches_the_node() -> None:
    for read in (read_init, read_join):
        assert read({"DataPathAddr": "eth1"}).data_path_address == "eth1"
        assert read({"DataPathAddr": None}).data_path_address == ""


def test_a_forced_new_cluster_changes_only_the_given_settings() -> None:
    def spec(period: int, **body: object) -> ClusterSpec:
        return read_init({"Spec": {"Dispatcher": {"HeartbeatPeriod": period}}, **body}).spec

    kept = {"AutoLockManagers": True, "SubnetSize": 25}
    assert recovered_spec(spec(10**10, **kept), spec(7 * 10**8)) == spec(7 * 10**8, **kept)
