"""Capabilities and sysctls that no node would accept are refused, unless the service has them already."""

from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create
from tests.support.managers.api import CONTEXT, Api, web


def spec(name: str = "web", replicas: int = 2, **container: Any) -> types.ServiceSpec:
    made = web(name, replicas=replicas)
    del made.ports[:]
    made.task.container.MergeFrom(types.ContainerSpec(**container))
    return made


async def update(api: Api, wanted: types.ServiceSpec) -> None:
    (service,) = api.snapshot.services
    request = control.UpdateServiceRequest(reference="web", spec=wanted, version=service.meta.version)
    await api.service.UpdateService(request, CONTEXT)


@pytest.mark.parametrize(
    ("container", "said"),
    [
        ({"capabilities_add": ["CAP_FOO"]}, '"CAP_FOO" is not a capability'),
        ({"capabilities_drop": ["foo"]}, '"foo" is not a capability'),
        ({"sysctls": {"vm.max_map_count": "1"}}, 'cannot set the sysctl "vm.max_map_count"'),
    ],
)
async def test_a_name_that_never_works_is_refused_and_nothing_is_made(container: dict[str, Any], said: str) -> None:
    api = await Api().start()
    await api.service.CreateService(control.CreateServiceRequest(spec=spec()), CONTEXT)
    before, other = api.snapshot, spec("other", **container)
    with pytest.raises(InvalidArgument, match=said):
        await api.service.CreateService(control.CreateServiceRequest(spec=other), CONTEXT)
    with pytest.raises(InvalidArgument, match=said):
        await update(api, spec(**container))
    (problem,) = (await api.service.CheckStack(control.CheckStackRequest(services=[other]), CONTEXT)).problems
    assert said in problem and api.snapshot is before


async def test_all_spellings_of_docker_pass() -> None:
    words = ["ALL", "all", "net_admin", "Cap_Sys_Time", "CAP_BPF"]
    sysctls = dict.fromkeys(["net.core.somaxconn", "fs.mqueue.msg_max", "kernel.shmmax"], "99")
    wanted = spec(capabilities_add=words, capabilities_drop=words, sysctls=sysctls)
    await (await Api().start()).service.CreateService(control.CreateServiceRequest(spec=wanted), CONTEXT)


async def test_a_service_of_an_older_version_still_scales_and_changes() -> None:
    api, sysctls = await Api().start(), {"vm.swappiness": "1"}
    await api.transactions.commit(
        [Create(types.Service(id="old", spec=spec(capabilities_add=["foo"], sysctls=sysctls)))]
    )
    await api.service.UpdateService(control.UpdateServiceRequest(reference="web", spec=spec(replicas=5)), CONTEXT)
    await update(api, spec(capabilities_add=["CAP_FOO"], sysctls=sysctls, env=["A=1"]))  # as Docker's client spells it
    with pytest.raises(InvalidArgument, match="BAR"):
        await update(api, spec(capabilities_add=["CAP_FOO", "BAR"]))
    await update(api, spec())
