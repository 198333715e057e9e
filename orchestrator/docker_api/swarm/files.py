"""The endpoints of secrets and configs."""

from __future__ import annotations

import base64
from typing import Any

from swarm.errors import InvalidArgument
from swarm.packing import packed, unpacked
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker import swarm_objects
from orchestrator.docker.parts import Json, understood
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import Routes
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.changes import in_sequence, index

routes = Routes()


def _spec(body: Json) -> types.FileSpec:
    with understood("the content"):
        if (body.get("Driver") or {}).get("Name"):
            raise InvalidArgument("the managers keep it themselves; leave out the driver")
        return types.FileSpec(
            name=body.get("Name", ""),
            labels=body.get("Labels") or {},
            data=base64.b64decode(body.get("Data") or "", validate=True),
            template_driver=(body.get("Templating") or {}).get("Name", ""),
        )


def _add(kind: str) -> None:
    @routes.add("GET", f"/{kind}s")
    async def files(call: Call) -> list[Json]:
        return [swarm_objects.file(each) for each in await lookup.files(call.managers, kind, call.filters())]

    @routes.add("GET", f"/{kind}s/{{name}}")
    async def file(call: Call) -> Json:
        return swarm_objects.file(await lookup.file(call.managers, kind, call.name))

    @routes.add("POST", f"/{kind}s/create", status=201)
    async def create(call: Call) -> Json:
        request = control.CreateObjectRequest(kind=kind, spec=packed(_spec(await call.json())))
        made: Any = unpacked((await call.managers.control.CreateObject(request)).object)
        return {"ID": made.id}

    @routes.add("POST", f"/{kind}s/{{name}}/update")
    async def update(call: Call) -> None:
        request = control.UpdateObjectRequest(
            kind=kind, reference=call.name, spec=packed(_spec(await call.json())), version=index(call)
        )
        await in_sequence(call.managers.control.UpdateObject(request))

    @routes.add("DELETE", f"/{kind}s/{{name}}", status=204)
    async def remove(call: Call) -> None:
        await call.managers.control.RemoveObject(control.RemoveRequest(kind=kind, reference=call.name))


for _kind in ("secret", "config"):
    _add(_kind)
