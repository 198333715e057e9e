"""The endpoints of secrets and configs."""

from typing import Any

from swarm.basics.packing import packed, unpacked
from swarm.v1 import control_pb2 as control

from orchestrator.docker import swarm_objects, swarm_specs
from orchestrator.docker.parts import Json
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.changes import in_sequence, index

routes = HttpRoutes()


def _add(kind: str) -> None:
    @routes.add("GET", f"/{kind}s")
    async def files(call: Call) -> list[Json]:
        return [swarm_objects.file(each) for each in await lookup.files(call.managers, kind, call.filters())]

    @routes.add("GET", f"/{kind}s/{{name}}")
    async def file(call: Call) -> Json:
        return swarm_objects.file(await lookup.file(call.managers, kind, call.name))

    @routes.add("POST", f"/{kind}s/create", status=201)
    async def create(call: Call) -> Json:
        request = control.CreateObjectRequest(kind=kind, spec=packed(swarm_specs.read_file(await call.json())))
        made: Any = unpacked((await call.managers.control.CreateObject(request)).object)
        return {"ID": made.id}

    @routes.add("POST", f"/{kind}s/{{name}}/update")
    async def update(call: Call) -> None:
        request = control.UpdateObjectRequest(
            kind=kind, reference=call.name, spec=packed(swarm_specs.read_file(await call.json())), version=index(call)
        )
        await in_sequence(call.managers.control.UpdateObject(request))

    @routes.add("DELETE", f"/{kind}s/{{name}}", status=204)
    async def remove(call: Call) -> None:
        await call.managers.control.RemoveObject(control.RemoveRequest(kind=kind, reference=call.name))


for _kind in ("secret", "config"):
    _add(_kind)
