"""The endpoints of the swarm itself: inspect and update, and init, join, leave and unlock on this host."""

import asyncio
import random
from copy import deepcopy

from swarm.basics.errors import Conflict, FailedPrecondition, ManagerLocked, Unavailable
from swarm.concurrency.retry import retry
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import InitRequest, LeaveRequest, RecoverRequest

from orchestrator.client.calls import CONFLICTS
from orchestrator.docker import swarm_objects, swarm_specs
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.remote import state_of
from orchestrator.docker_api.router import HttpRoutes
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.changes import in_sequence, index

routes, membership = HttpRoutes(), HttpRoutes()

MEMBERSHIP_TIMEOUT = 900.0  # seconds for a slow host to initialize or join a swarm


@routes.add("GET", "/swarm")
async def swarm(call: Call) -> Json:
    tokens, cluster = await asyncio.gather(
        call.managers.control.GetJoinTokens(control.GetJoinTokensRequest()), lookup.cluster(call.managers)
    )
    return {**swarm_objects.swarm(cluster), "JoinTokens": {"Worker": tokens.worker, "Manager": tokens.manager}}


@routes.add("POST", "/swarm/update")
async def update(call: Call) -> None:
    managers, body = call.managers.control, await call.json()
    cluster = await lookup.cluster(call.managers)
    before = deepcopy(cluster.spec)
    with parsing("the swarm"):
        swarm_specs.apply_cluster_spec(cluster.spec, body)
        authority = body.get("CAConfig") or {}
        rotation = control.RotateAuthorityRequest(
            certificate_pem=(authority.get("SigningCACert") or "").encode(),
            private_key_pem=(authority.get("SigningCAKey") or "").encode(),
        )
    if cluster.spec != before:  # first, because each rotation changes the version
        await in_sequence(managers.UpdateCluster(control.UpdateClusterRequest(spec=cluster.spec, version=index(call))))
    for key, role in (("rotateWorkerToken", types.NODE_ROLE_WORKER), ("rotateManagerToken", types.NODE_ROLE_MANAGER)):
        if call.flag(key):
            await managers.RotateJoinToken(control.RotateJoinTokenRequest(role=role))
    if call.flag("rotateManagerUnlockKey"):
        await managers.RotateUnlockKey(control.RotateUnlockKeyRequest())
    if (
        cluster.spec.force_rotate != before.force_rotate
        or rotation.certificate_pem.strip() not in cluster.ca.certificate_pem
    ):
        await managers.RotateAuthority(rotation)


@routes.add("GET", "/swarm/unlockkey")
async def unlock_key(call: Call) -> Json:
    return {"UnlockKey": (await call.managers.control.GetUnlockKey(control.GetUnlockKeyRequest())).unlock_key}


# ------------------------------------------------------------------------------------------------------------ membership


@membership.add("POST", "/swarm/init")
async def init(call: Call) -> str:
    body = await call.json()
    request = swarm_specs.read_init(body)
    if body.get("ForceNewCluster") and (await state_of(call.node)).state != "inactive":
        return await _recover(call, request)
    await _refuse_members(call)
    return (await call.node.membership.Init(request, timeout=MEMBERSHIP_TIMEOUT)).node_id


async def _recover(call: Call, request: InitRequest) -> str:
    """Does what `swarm recover --force` does, and then changes the settings that the request has."""
    recovery = RecoverRequest(advertise_address=request.advertise_address, data_path_address=request.data_path_address)
    try:
        recovered = await call.node.membership.Recover(recovery, timeout=MEMBERSHIP_TIMEOUT)
    except ManagerLocked as error:
        raise FailedPrecondition(f"{error}; `swarmctl swarm recover --force` asks for it") from error

    async def change_settings() -> None:
        cluster = await lookup.cluster(call.managers)  # waits until it leads
        if (spec := swarm_specs.recovered_spec(cluster.spec, request.spec)) != cluster.spec:
            change = control.UpdateClusterRequest(spec=spec, version=cluster.meta.version)
            await call.managers.control.UpdateCluster(change)

    # The new leader changes the swarm too, to record the recovery.
    await retry(change_settings, backoff=CONFLICTS, rng=random.Random(), on=(Conflict,))
    return recovered.node_id


@membership.add("POST", "/swarm/join")
async def join(call: Call) -> None:
    request = swarm_specs.read_join(await call.json())
    await _refuse_members(call)
    await call.node.membership.Join(request, timeout=MEMBERSHIP_TIMEOUT)


@membership.add("POST", "/swarm/leave")
async def leave(call: Call) -> None:
    if (await state_of(call.node)).state == "inactive":
        raise Unavailable("This node is not part of a swarm")
    try:
        await call.node.membership.Leave(LeaveRequest(force=call.flag("force")), timeout=MEMBERSHIP_TIMEOUT)
    except FailedPrecondition as error:
        raise Unavailable(str(error)) from error  # Docker's status


@membership.add("POST", "/swarm/unlock")
async def unlock(call: Call) -> None:
    key = (await call.json()).get("UnlockKey") or ""
    await call.managers.lock.Unlock(control.UnlockRequest(unlock_key=str(key)))


async def _refuse_members(call: Call) -> None:
    if (await state_of(call.node)).state != "inactive":
        raise Unavailable(
            'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.'
        )
