"""The endpoints of the swarm itself: what it is, and how this host becomes a member and leaves."""

from __future__ import annotations

import re

from swarm.errors import FailedPrecondition, Unavailable
from swarm.names import ENROLMENT_PORT
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker import swarm_objects
from orchestrator.docker.parts import SPAN, Json, understood
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.remote import state_of
from orchestrator.docker_api.router import Routes
from orchestrator.docker_api.swarm.changes import in_sequence, index, word

routes, membership = Routes(), Routes()

MEMBERSHIP_TIMEOUT = 900.0  # seconds for a slow host to found or join a swarm


@routes.add("GET", "/swarm")
async def swarm(call: Call) -> Json:
    managers = call.managers.control
    cluster = (await managers.GetCluster(control.GetClusterRequest())).cluster
    tokens = await managers.GetJoinTokens(control.GetJoinTokensRequest())
    return {**swarm_objects.swarm(cluster), "JoinTokens": {"Worker": tokens.worker, "Manager": tokens.manager}}


@routes.add("POST", "/swarm/update")
async def update(call: Call) -> None:
    managers, body = call.managers.control, await call.json()
    cluster = (await managers.GetCluster(control.GetClusterRequest())).cluster
    before, counted = swarm_objects.swarm(cluster)["Spec"], cluster.spec.force_rotate
    with understood("the swarm"):
        _apply(cluster.spec, body)
        authority = body.get("CAConfig") or {}
        rotation = control.RotateAuthorityRequest(
            certificate_pem=(authority.get("SigningCACert") or "").encode(),
            private_key_pem=(authority.get("SigningCAKey") or "").encode(),
        )
    if swarm_objects.swarm(cluster)["Spec"] != before:  # first, because each rotation changes the version
        await in_sequence(managers.UpdateCluster(control.UpdateClusterRequest(spec=cluster.spec, version=index(call))))
    for key, role in (("rotateWorkerToken", types.NODE_ROLE_WORKER), ("rotateManagerToken", types.NODE_ROLE_MANAGER)):
        if call.says(key):
            await managers.RotateJoinToken(control.RotateJoinTokenRequest(role=role))
    if call.says("rotateManagerUnlockKey"):
        await managers.RotateUnlockKey(control.RotateUnlockKeyRequest())
    if cluster.spec.force_rotate != counted or rotation.certificate_pem.strip() not in cluster.ca.certificate_pem:
        await managers.RotateAuthority(rotation)


@routes.add("GET", "/swarm/unlockkey")
async def unlock_key(call: Call) -> Json:
    return {"UnlockKey": (await call.managers.control.GetUnlockKey(control.GetUnlockKeyRequest())).unlock_key}


def _apply(spec: types.ClusterSpec, body: Json) -> None:
    """Changes the settings that the body has. A client sends back defaults, which must stay unset."""
    told = swarm_objects.swarm(types.Cluster(spec=spec))["Spec"]
    if "Labels" in body:
        spec.labels.clear()
        spec.labels.update(body["Labels"] or {})
    limit = (body.get("Orchestration") or {}).get("TaskHistoryRetentionLimit")
    if limit is not None and limit != told["Orchestration"]["TaskHistoryRetentionLimit"]:
        spec.task_history_limit = limit
    period = (body.get("Dispatcher") or {}).get("HeartbeatPeriod")
    if period and period not in (told["Dispatcher"]["HeartbeatPeriod"], _DOCKERS_PERIOD):
        spec.heartbeat_period.CopyFrom(SPAN.read(period))
    expiry = (body.get("CAConfig") or {}).get("NodeCertExpiry")
    if expiry and expiry != told["CAConfig"]["NodeCertExpiry"]:
        spec.node_certificate_validity.CopyFrom(SPAN.read(expiry))
    spec.force_rotate = (body.get("CAConfig") or {}).get("ForceRotate") or spec.force_rotate
    for key, name in swarm_objects.RAFT.items():
        value = (body.get("Raft") or {}).get(key)
        if value is not None and value != getattr(spec.raft, name):
            setattr(spec.raft, name, value)
    locked = (body.get("EncryptionConfig") or {}).get("AutoLockManagers")
    if locked is not None:
        spec.autolock = locked


_DOCKERS_PREFIX_LENGTH = 24
_DOCKERS_PERIOD = 5_000_000_000  # what Docker's command line sends if nobody chose a period


# ------------------------------------------------------------------------------------------------------------ membership


@membership.add("POST", "/swarm/init")
async def init(call: Call) -> str:
    from swarm.v1.node_pb2 import InitRequest

    body = await call.json()
    if body.get("ForceNewCluster"):
        raise FailedPrecondition("`swarmctl swarm recover --force` on this host makes a new swarm of what it has")
    with understood("the swarm"):
        spec = types.ClusterSpec(
            address_pools=body.get("DefaultAddrPool") or (),
            subnet_prefix_length=body.get("SubnetSize") or _DOCKERS_PREFIX_LENGTH,
            data_path_port=body.get("DataPathPort") or 0,
        )
        _apply(spec, body.get("Spec") or {})
        spec.autolock = spec.autolock or bool(body.get("AutoLockManagers"))
        request = InitRequest(
            advertise_address=body.get("AdvertiseAddr") or "",
            listen_address=_listen_address(body),
            spec=spec,
            availability=word(types.Availability, body, "Availability"),
        )
    await _refuse_members(call)
    return (await call.node.membership.Init(request, timeout=MEMBERSHIP_TIMEOUT)).node_id


@membership.add("POST", "/swarm/join")
async def join(call: Call) -> None:
    from swarm.v1.node_pb2 import LocalJoinRequest

    body = await call.json()
    with understood("the request"):
        request = LocalJoinRequest(
            token=body.get("JoinToken") or "",
            addresses=body.get("RemoteAddrs") or (),
            advertise_address=body.get("AdvertiseAddr") or "",
            listen_address=_listen_address(body),
            availability=word(types.Availability, body, "Availability"),
        )
    await _refuse_members(call)
    await call.node.membership.Join(request, timeout=MEMBERSHIP_TIMEOUT)


@membership.add("POST", "/swarm/leave")
async def leave(call: Call) -> None:
    from swarm.v1.node_pb2 import LeaveRequest

    if (await state_of(call.node)).state == "inactive":
        raise Unavailable("This node is not part of a swarm")
    try:
        await call.node.membership.Leave(LeaveRequest(force=call.says("force")), timeout=MEMBERSHIP_TIMEOUT)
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


def _listen_address(body: Json) -> str:
    """Without the port, which is fixed, and empty for all addresses."""
    host = str(body.get("ListenAddr") or "").removesuffix(f":{ENROLMENT_PORT}")
    if str(body.get("AdvertiseAddr")).startswith("127."):  # no other host can come, so the port does not matter
        host = re.sub(r"^([0-9.]+):[0-9]+$", r"\1", host)
    return "" if host in ("0.0.0.0", "[::]") else host
