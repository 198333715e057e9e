"""A container that could never start is refused at its creation, and nothing of it stays."""

import asyncio
import json
import random
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.v1.containers_pb2 import CommitRequest, LocalEndpointSpec
from swarm.v1.types_pb2 import VolumeSpec

from agent.standalone import changes
from agent.standalone.validation import check_known_sysctls
from tests.support.agents.standalone import Host, host, records, request, volume

__all__ = ["host"]


def box(**settings: Any) -> dict[str, Any]:
    return {"task": {"container": settings}}


@pytest.mark.parametrize(
    ("spec", "sentence"),
    [
        (box(capabilities_add=["CAP_FLY"]), '"CAP_FLY" is not a capability'),
        (box(capabilities_drop=["CAP_FLY"]), '"CAP_FLY" is not a capability'),
        (box(sysctls={"vm.swappiness": "1"}), "would change the host"),
        (box(sysctls={"net.core.somaxcon": "1"}), "unknown to this kernel"),
        (box(sysctls={"kernel.shmmax": "much"}), "give a number"),
        (box(sysctls={"net.ipv4.ip_forward": "1"}) | {"network_mode": "host"}, "whose network"),
        (box(sysctls={"kernel.shmmax": "1"}) | {"host": {"ipc_mode": "host"}}, "whose IPC namespace"),
        ({"host": {"uts_mode": "host", "domain": "example.org"}}, "whose UTS namespace"),
        ({"host": {"security_options": ["colour=blue"]}}, "is unknown"),
        ({"host": {"security_options": ["no-new-privileges=maybe"]}}, "is unknown"),
        ({"host": {"security_options": ["seccomp={"]}}, "cannot be understood"),
        ({"host": {"security_options": ['seccomp={"defaultAction": "NAP"}']}}, "unknown action"),
        ({"host": {"masked_paths": {"paths": ["etc"]}}}, "give an absolute path"),
        ({"host": {"pid_mode": "mine"}}, "is unknown"),
        ({"host": {"device_rules": ["all"]}}, "not a device rule"),
        ({"host": {"device_requests": [{"count": 2**31 - 1}]}}, "at most 1,024 GPUs"),
        ({"host": {"device_requests": [{"driver": "acme", "count": 1}]}}, "the drivers are nvidia, amd, intel and cdi"),
        ({"host": {"device_requests": [{"count": 1, "capabilities": ["tpu"]}]}}, "could not select device driver"),
        ({"host": {"device_requests": [{"driver": "cdi", "ids": ["0"]}]}}, "needs the names of devices"),
        (box(ulimits=[{"name": "nofile", "soft": 2, "hard": 1}]), "above the hard limit"),
        ({"task": {"limits": {"memory_bytes": 5 << 20}}}, "at least 6 MiB"),
        ({"ports": [{"container_port": 80, "host_ip": "here"}]}, "here"),
        ({"endpoints": [{"network": "bridge", "mac": "zz"}]}, "not a valid mac address"),
        ({"host": {"shm_bytes": -1}}, "cannot be less than 0"),
        (box(env=[f"V{number}={'x' * 100_000}" for number in range(20)]), "put large values in files"),
    ],
)
async def test_bad_settings_are_refused_at_the_creation(host: Host, spec: dict[str, Any], sentence: str) -> None:
    agent, wanted = await host.agent(), request("web", **spec)
    wanted.spec.task.container.mounts.append(volume("/data", "data"))
    with pytest.raises(InvalidArgument, match=sentence):
        await agent.create(wanted)
    assert (records(agent), host.images.rootfs, await host.engine.backends.volumes.listed(sizes=False)) == (
        {},
        set(),
        [],
    )
    await agent.create(request("web"))


async def test_what_may_work_at_the_start_is_accepted(host: Host) -> None:
    agent = await host.agent()
    await agent.create(request("other"))
    sysctls = {"net.ipv4.conf.eth7.rp_filter": "1", "net.ipv4.ip_local_port_range": "2000 3000"}
    access = {"ipc_mode": "container:other", "device_requests": [{"count": 2}], "security_options": ["apparmor=own"]}
    await agent.create(request("web", host=access, **box(init=True, capabilities_add=["ALL"], sysctls=sysctls)))


async def test_a_stopped_container_gets_no_limit_with_which_it_cannot_start(host: Host) -> None:
    agent = await host.agent()
    await agent.create(request("web"))
    with pytest.raises(InvalidArgument, match="at least 6 MiB"):
        await changes.update(agent.find("web"), request(task={"limits": {"memory_bytes": 5 << 20}}).spec)


@pytest.mark.parametrize(("present", "value"), [("8080", "1-5,7"), ("8080", ""), ("1", "0x7"), ("cubic", "bbr")])
def test_sysctls_take_more_than_plain_numbers(tmp_path: Path, present: str, value: str) -> None:
    (tmp_path / "setting").write_text(f"{present}\n")
    check_known_sysctls({"setting": value}, tmp_path)


@pytest.mark.parametrize(
    "config",
    [
        {"Cmd": 5},
        {"Cmd": [1]},
        {"Entrypoint": {"a": "b"}},
        {"Env": "A=1"},
        {"Labels": {"a": 1}},
        {"User": 33},
        {"StopTimeout": "1"},
        {"Healthcheck": ["CMD"]},
        {"Healthcheck": {"Test": "true"}},
    ],
)
async def test_a_commit_with_a_value_of_the_wrong_type_is_refused(host: Host, config: dict[str, Any]) -> None:
    agent = await host.agent()
    await agent.create(request("web"))
    with pytest.raises(InvalidArgument, match="in the image's configuration must be"):
        await changes.commit(agent.find("web"), CommitRequest(config=json.dumps(config)))


async def test_a_generated_name_is_not_that_of_a_container_that_is_being_created(host: Host) -> None:
    class SameWords(random.Random):
        def choice(self, words: Any) -> Any:
            return words[0]

    host.rng = SameWords(7)
    agent = await host.agent()
    await asyncio.gather(*(agent.create(request()) for _ in range(5)))
    assert len({record.name for record in records(agent).values()}) == 5


async def test_a_container_keeps_its_mac_address_when_it_is_connected_again(host: Host) -> None:
    agent, mac = await host.agent(), "02:42:ac:11:65:43"
    document = json.dumps({"MacAddress": mac, "HostConfig": {"NetworkMode": "shop"}})
    await agent.create(request("web", network_mode="shop", document=document))
    controller = agent.find("web")
    await changes.disconnect(controller, "shop")
    for network in ("shop", "bridge"):
        await changes.connect(controller, LocalEndpointSpec(network=network))
    assert [endpoint.mac for endpoint in controller.record.spec.endpoints] == [mac, ""]


async def test_an_unknown_volume_driver_is_not_found(host: Host) -> None:
    with pytest.raises(NotFound, match="volume driver 'other'"):
        await (await host.agent()).create_volume(VolumeSpec(name="data", driver="other"))


@pytest.mark.parametrize(
    ("spec", "sentence"),
    [
        (box(ulimits=[{"name": "nofile", "soft": 1, "hard": 1 << 20}]), "ulimit nofile is 20000 instead of 1048576"),
        ({"host": {"cgroup_parent": "mine"}}, "--cgroup-parent has no effect"),
        ({"endpoints": [{"network": "overlay", "mac": "02:00:00:00:00:09"}]}, "the MAC address has no effect"),
        ({"endpoints": [{"network": "a", "driver_options": {"b": "c"}}]}, "option 'b' has no effect"),
        ({"network_mode": "host", "publish_all": True}, "published ports have no effect"),
    ],
)
async def test_a_setting_that_the_container_will_not_get_is_reported(
    host: Host, spec: dict[str, Any], sentence: str
) -> None:
    agent = await host.agent()
    (warning,) = (await agent.create(request(**spec))).warnings
    assert sentence in warning
