"""A task is described like a standalone container."""

from swarm.rules.task_containers import as_container
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types


def container_in(state: types.TaskState.ValueType) -> containers.LocalContainer:
    task = types.Task(id="t", service_name="web", slot=1)
    task.status.state, task.status.container.pid, task.status.container.exit_code = state, 7, 3
    task.attachments.add(network_id="n", address="10.0.0.5/24")
    task.host_ports.add(target_port=80, published_port=8080)
    spec = types.ServiceSpec()
    spec.task.container.args.append("-v")
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    networks = {"n": types.Network(id="n", spec=types.NetworkSpec(name="front"))}
    return as_container(task, spec, networks, "sha256:1", b'{"Entrypoint": ["nginx"], "Cmd": ["-h"]}')


def test_a_running_task_has_its_name_command_addresses_and_ports() -> None:
    found = container_in(types.TASK_STATE_RUNNING)
    assert (found.name, found.task_id, found.pid, list(found.command)) == ("web.1.t", "t", 7, ["nginx", "-v"])
    assert [(one.network, one.address, one.prefix_length) for one in found.endpoints] == [("front", "10.0.0.5", 24)]
    assert [(one.host_port, one.protocol) for one in found.ports] == [(8080, "tcp")]
    assert found.spec.task.container.labels["com.docker.swarm.service.name"] == "web"


def test_an_exited_task_keeps_mounts_and_networks_but_no_addresses() -> None:
    found = container_in(types.TASK_STATE_FAILED)
    assert (found.state, found.exit_code, found.pid) == (containers.LOCAL_CONTAINER_STATE_EXITED, 3, 0)
    assert [(one.network, one.address) for one in found.endpoints] == [("front", "")]
    assert ([one.name for one in found.mounts], list(found.ports)) == (["data"], [])


def test_a_prepared_task_does_not_run_yet() -> None:
    assert container_in(types.TASK_STATE_READY).state == containers.LOCAL_CONTAINER_STATE_CREATED
