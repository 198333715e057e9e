"""Asks every gRPC method about the things of the team `shop`, as a member of another team and as one who only views."""

import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf import message_factory
from swarm.audit.methods import describe
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.basics.packing import packed
from swarm.identity.authorization import allowed
from swarm.identity.peers import Peer, Role, TlsFiles
from swarm.rpc.channels import open_channel
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import GetStatusRequest, GetStatusResponse
from swarm.v1.overview_pb2_grpc import OverviewStub
from swarm.v1.sources_pb2 import SourceSpec
from swarm.v1.teams_pb2 import Team, TeamSpec
from swarm.v1.users_pb2 import Credential

from orchestrator.core.objects.plain import PLAIN
from orchestrator.core.store import Create, Remove, Update, copy_of, kinds
from tests.support.managers.api import web
from tests.support.managers.marked_world import FOR_ADMINS, METHODS, NAME, World, running_world
from tests.support.members import member_certificate, with_rights

IMAGE, IMAGE_ID = f"{NAME}/app", f"sha256:{'1' * 64}"
TRACES = re.compile(rf"(?<![A-Za-z0-9+/]){NAME}(?![A-Za-z0-9+/])|\x02{NAME}|{IMAGE}|{IMAGE_ID}|{FOR_ADMINS}".encode())

# A new method belongs in one of these tables. What the member of another team gets:
FILTERED = {  # an answer without the things of `shop`, which its own members get
    "Control": "ListServices ListTasks ListNetworks ListObjects ListVolumes ListServiceHealth ListPublishedImages ListRoutes",
    "Overview": "GetStatus GetForecast ListEvents",
}
HARMLESS = {  # an answer
    "Control": "GetInfo GetCluster ListNodes GetNode ListImageHosts GetSiteAuthority",
    "Overview": "GetTraffic",
    "BuildHost": "FindLayers Upload",
    "Users": "WhoAmI CreateLink LogOut ReportRefusal",
}
NOT_FOUND = {
    "Control": """GetService WatchService ServiceLogs GetTask ListRevisions GetNetwork GetObject GetStack WatchRelease
        UpdateService RemoveService SetServiceStopped CreateOneOff RemoveNetwork UpdateObject RemoveObject GetAgeKey""",
    "Overview": "ExplainService GetUsageHistory GetDashboard ListTeamUsage",
    "Inside": "Connect Look StreamLook",
}
NOT_THEIRS = {  # a refusal of the name
    "Control": """CreateService CreateNetwork CreateObject CheckStack DeployStack StageReleaseFile RollBackStack
        ApproveStack ForgetStack AbandonDeployment RestoreStack
        CheckImages PublishImage UnpublishImage RemoveVolume ListBackups RequestBackup DecryptDataKey""",
    "BuildHost": "Solve Inspect Tag Push PushIndex Remove",
}
CLOSED = {  # a refusal of the method
    "Control": """UpdateCluster GetJoinTokens RotateJoinToken RotateAuthority GetUnlockKey RotateUnlockKey IssueCertificate
        RevokeCertificate RenewSiteCertificate TestSiteCertificate
        SaveSnapshot UpdateNode RemoveNode TransferLeadership RebalanceServices
        MoveVolume ListDepartures
        MoveService CheckLogin VerifyImage RemoveVolumeCopy TransferVolume ReportRestore PromoteVolume
        CheckPlugin InstallPlugin UpdatePlugin RemovePlugin GetPlugin ListPlugins""",
    "Overview": "RecordEvent Notify ListAudit ReportAudit SetMonitoring GetMaintenance",
    "BuildHost": "Pull List Prune Import Load Save Resolve",
    "Users": "GetRights Invite ListCredentials ListAccess RevokeCredentials CheckProvider",
    "SiteLogin": "RedeemSiteCode",
    "Webhooks": "TriggerPoll",
}
BY_ROUTE = {"SiteLogin": "CreateSiteCode"}  # the option `login` decides; see test_site_cookies.py
CLOSED_SERVICES = """Certificates Containers Dispatcher DispatcherRelay Enrolment ImagePeers ImageTracker Images LocalNode
    ManagerLock Metrics NodeAgent NodeContainers NodeCopies NodeInside NodeProxy NodeSystem NodeUsage NodeVolumes Raft
    ManagerState RaftMembership SessionReads System UserLogin"""


def paths(table: dict[str, str]) -> set[str]:
    return {f"/swarm.v1.{service}/{name}" for service, names in table.items() for name in names.split()}


ALL_CLOSED = paths(CLOSED) | {
    path for path, method in METHODS.items() if method.containing_service.name in CLOSED_SERVICES.split()
}


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    async with running_world(tmp_path) as running:
        api = running.api
        node, service = copy_of(api.snapshot.nodes["m1"]), copy_of(api.snapshot.services.by_name(NAME))
        node.spec.name, node.description.feature_level = "host", SUPPORTED
        node.description.used_volumes.add(name=NAME)
        service.spec.routes.add(domain=f"{NAME}.test", port=80)
        service.update_status.state = types.UPDATE_STATE_PAUSED
        shop = TeamSpec(name="shop", prefixes=[NAME], domains=[f"{NAME}.test"])
        image = types.Image(id=IMAGE_ID, names=[types.ImageName(name=f"{IMAGE}:latest")])
        new = (Team(id="t2", spec=shop), Team(id="t3", spec=TeamSpec(name="blog")), image)
        await api.transactions.commit([Remove(kinds.TEAM, "t1"), Update(node), Update(service), *map(Create, new)])
        api.health.observe(api.snapshot, api.clock.wall())
        yield running


def request_for(method: str, kind: str) -> bytes:
    """Names a thing of `shop` wherever the request has room for it."""
    message = message_factory.GetMessageClass(METHODS[method].input_type)
    name = IMAGE if "Image" in method or "BuildHost" in method else "host" if method.endswith("GetNode") else NAME
    specs = {"volume": types.VolumeSpec, "volume-pattern": types.VolumeSpec, "source": SourceSpec}
    wanted: dict[str, Any] = {
        **dict.fromkeys(("reference", "name", "stack", "volume", "source", "target", "service_id"), name),
        **{key: [name] for key in ("references", "names", "images")},
        "kind": kind,
        "type": "service",
        "number": 1,
        "services": [web(NAME)],
        "opening": {"reference": NAME, "exec": {}},
        "options": {"tags": [IMAGE]},
        "spec": packed(specs.get(kind, types.FileSpec)(name=NAME)) if kind else {"name": NAME},
    }
    is_about_swarm = method.endswith(("/GetForecast", "/GetStatus"))
    known = () if method in ALL_CLOSED or is_about_swarm else message.DESCRIPTOR.fields_by_name
    return message(**{key: value for key, value in wanted.items() if key in known}).SerializeToString()


async def answers(world: World, user: str) -> dict[tuple[str, str], tuple[str, bytes]]:
    """The status and the first response or the error, by method and kind."""
    found = {}
    for port in ("agent", "manager"):
        tls = member_certificate(world.authority, user)
        async with open_channel(f"127.0.0.1:{world.ports[port]}", tls, MANAGER_TLS_NAME) as channel:
            for method in METHODS:
                for kind in [each.name for each in PLAIN] if "Object" in method else [""]:
                    call = channel.unary_stream(method)(request_for(method, kind), timeout=60)
                    try:
                        found[method, kind] = "OK", await call.read() or b""
                    except grpc.aio.AioRpcError as error:
                        if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                            found[method, kind] = error.code().name, error.details().encode()
                    call.cancel()
    return found


def test_every_method_was_considered() -> None:
    open_ = paths(FILTERED) | paths(HARMLESS) | paths(NOT_FOUND) | paths(NOT_THEIRS) | paths(BY_ROUTE)
    assert set(METHODS) - open_ - ALL_CLOSED == set(), "decide what members may do with it, and add it to a table above"
    assert {method for method in METHODS if allowed(with_rights(Peer("bob", Role.USER, "c")), method)} == open_


@pytest.mark.essential
@pytest.mark.slow
async def test_a_member_neither_sees_nor_changes_the_things_of_another_team(world: World) -> None:
    before = world.api.snapshot
    service_id = before.services.by_name(NAME).id.encode()
    of_viewer, of_stranger = await answers(world, "eve"), await answers(world, "bob")
    assert world.api.snapshot.index == before.index
    audited = {(each.type, each.action) for each in world.audited if each.actor.user == "bob"}
    assert audited >= {("refusal", "service remove"), ("refusal", "node remove")}
    assert {method for method, _ in of_stranger} >= paths(FILTERED) | paths(NOT_FOUND) | paths(NOT_THEIRS)
    for (method, kind), (status, answer) in of_stranger.items():
        seen, about = of_viewer[method, kind][1], (method, kind, status, answer)
        assert FOR_ADMINS.encode() not in seen, about
        is_open = kind in ("", "secret", "config", "volume", "volume-pattern", "source") or (
            kind == "team" and re.search("/Get|/List", method)
        )
        if method in ALL_CLOSED or not is_open:
            assert status == "PERMISSION_DENIED" and b"administrator" in answer, about
        elif method.endswith("/CreateLink"):
            assert status == "FAILED_PRECONDITION", about  # these members have no stored session
        elif method in paths(NOT_THEIRS):
            assert status == "PERMISSION_DENIED" and (b"; begin it" in answer or b"team update" in answer), about
        elif method in paths(NOT_FOUND):
            assert status == "NOT_FOUND", about
            assert ("refusal", describe(method, request_for(method, kind)).action) in audited, about
            names_team = kind == "team" or method.endswith(("/ListTeamUsage", "/GetAgeKey"))
            assert of_viewer[method, kind][0] == "OK" or b"may view and not deploy" in seen or names_team, about
        else:
            answer = re.sub(rb"(?s)-----BEGIN.*-----END", b"", answer)  # noqa: PLW2901
            assert status == "OK" and not TRACES.search(answer) and service_id not in answer, about
            assert method in paths(HARMLESS) or TRACES.search(seen) or service_id in seen, about


async def test_the_status_of_another_teams_service_is_not_found(world: World) -> None:
    async def status_for(user: str) -> GetStatusResponse:
        tls = member_certificate(world.authority, user)
        async with open_channel(f"127.0.0.1:{world.ports['manager']}", tls, MANAGER_TLS_NAME) as channel:
            return await OverviewStub(channel).GetStatus(GetStatusRequest(reference=NAME), timeout=60)

    assert (await status_for("eve")).service == NAME
    with pytest.raises(grpc.aio.AioRpcError, match="NOT_FOUND"):
        await status_for("bob")


async def test_the_port_of_docker_is_closed_to_members(world: World) -> None:
    made, files = member_certificate(world.authority, "ann"), TlsFiles(world.directory / "member")
    files.write(made.key, made.certificate, made.ca)
    user = world.api.snapshot.table(kinds.USER).by_name(NAME)
    session = Credential(id=made.peer.session, user_id=user.id, expires_at={"seconds": 2**32})
    await world.api.transactions.commit([Create(session)])
    status, answer = await world.ask(files, "GET /containers/json")
    assert status == 403 and "swarmctl docker-api" in answer
