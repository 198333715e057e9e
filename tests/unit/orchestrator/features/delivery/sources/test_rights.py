"""What a deployment from Git may do, and which servers a team may follow. No test here opens a connection."""

import socket
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import FailedPrecondition, InvalidArgument, PermissionDenied, Unauthenticated
from swarm.identity.authorization import ALLOWED, Action, ActionTarget, allowed, authorize, is_for_viewers
from swarm.identity.peers import Peer, Role
from swarm.v1 import types_pb2 as types
from swarm.v1.builds_pb2 import BuildInput, BuildOptions
from swarm.v1.control_pb2 import DeployStackRequest
from swarm.v1.sources_pb2 import Source, SourceDeployment, SourceSpec
from swarm.v1.teams_pb2 import Team, TeamLimits, TeamSpec

from orchestrator.core.identity.users.rights import with_current_rights
from orchestrator.core.objects.sources import check_update
from orchestrator.core.store import Create, Snapshot, Store
from orchestrator.core.teams.sources import check_and_fill_git_deploy_request, check_and_limit_git_build_request
from orchestrator.features.delivery.sources import repository
from orchestrator.features.delivery.sources.repository import allowed_lfs_addresses, may_connect
from orchestrator.validation.sources import check_source_spec, server_of

URL = "https://git.test/shop.git"
CERTIFIED = Peer("git:shop", Role.USER, "c", session="d1")


def state(*objects: Source | Team | types.Cluster | types.Node) -> Snapshot:
    return Store().snapshot().with_changes([Create(each) for each in objects])


def building(team_id: str = "") -> Source:
    source = Source(id="s", spec=SourceSpec(name="shop", url=URL), team_id=team_id)
    source.status.deployments.add(id="d1", commit="abc1234", state=SourceDeployment.BUILDING)
    return source


def team(id_: str = "t", memory: int | None = None) -> Team:
    return Team(id=id_, spec=TeamSpec(name="shop", limits=TeamLimits(build_memory_bytes=memory)))


@pytest.mark.parametrize("snapshot", [state(building()), state(building("t"), team())])
def test_the_certificate_only_builds_and_releases_its_stack(snapshot: Snapshot) -> None:
    peer = with_current_rights(snapshot, CERTIFIED, 0.0)
    beyond_viewers = {each.rpartition("/")[2] for each in ALLOWED if allowed(peer, each) and not is_for_viewers(each)}
    assert beyond_viewers == {
        "CheckStack", "CheckImages", "Solve", "Push", "PushIndex", "PublishImage", "StageReleaseFile", "DeployStack",
        "DecryptDataKey",
    }  # fmt: skip
    assert not any(allowed(peer, "/swarm.v1.Control/ListObjects", ActionTarget(kind)) for kind in ("user", "source"))
    with pytest.raises(PermissionDenied, match="only the stack"):
        check_and_fill_git_deploy_request(snapshot, peer, DeployStackRequest(name="shop-other"))
    check_and_fill_git_deploy_request(snapshot, peer, request := DeployStackRequest(name="shop", commit="f" * 40))
    assert request.commit == "abc1234"


@pytest.mark.parametrize(
    ("action", "refused"),
    [
        ("/swarm.v1.Control/RemoveNode", "call /swarm.v1.Control/RemoveNode"),
        (Action.USE_DOCKER_PORT, "use Docker's API"),
    ],
)
def test_a_refusal_says_what_a_deployment_may_do(action: str, refused: str) -> None:
    with pytest.raises(PermissionDenied, match=f"may only build images and submit a release, not {refused}$"):
        authorize(with_current_rights(state(building()), CERTIFIED, 0.0), action)


def test_files_that_were_rolled_back_during_their_build_are_not_released() -> None:
    source = building()
    source.status.deployments[0].inputs = "files"
    source.status.rolled_back.append("files")
    with pytest.raises(FailedPrecondition, match="the same files were rolled back before"):
        check_and_fill_git_deploy_request(state(source), CERTIFIED, DeployStackRequest(name="shop"))


def test_the_certificate_ends_with_its_process() -> None:
    ended, paused, replaced = building(), building(), building()
    ended.status.deployments[0].state = SourceDeployment.RELEASING
    paused.spec.paused = True
    replaced.status.deployments[0].id = "d2"
    for snapshot in (state(), state(ended), state(paused), state(replaced)):
        with pytest.raises(Unauthenticated):
            with_current_rights(snapshot, CERTIFIED, 0.0)


@pytest.mark.parametrize("snapshot", [state(building("t")), state(building(), team()), state(building("t"), team("u"))])
def test_a_source_does_not_pass_to_another_owner(snapshot: Snapshot) -> None:
    with pytest.raises(FailedPrecondition, match="team has changed"):
        with_current_rights(snapshot, CERTIFIED, 0.0)


def test_each_build_has_a_memory_limit_unless_an_administrator_removed_it() -> None:
    def limit(snapshot: Snapshot) -> int:
        asked = BuildInput(options=BuildOptions(memory_bytes=1 << 40)).SerializeToString()
        return (
            BuildInput.FromString(check_and_limit_git_build_request(snapshot, CERTIFIED, asked)).options.memory_bytes
            >> 30
        )

    assert limit(state(building())) == limit(state(building("t"), team())) == 4
    assert limit(state(building("t"), team(memory=8 << 30))) == 8
    assert limit(state(building("t"), team(memory=0))) == 0


def test_the_builder_learns_whether_somebody_chose_the_memory_limit() -> None:
    def is_default(*objects: object) -> bool:
        return BuildInput.FromString(
            check_and_limit_git_build_request(state(*objects), CERTIFIED, b"")
        ).options.memory_by_default

    chosen = building()
    chosen.spec.build_memory_bytes = 4 << 30
    assert is_default(building()) and is_default(building("t"), team())
    assert not is_default(chosen) and not is_default(building("t"), team(memory=4 << 30))


def test_a_stack_of_no_team_needs_an_allowance_to_reach_the_hosts() -> None:
    source, request = building(), DeployStackRequest(name="shop")
    request.contents.services.add().task.container.privileged = True
    with pytest.raises(PermissionDenied, match="--allow privileged"):
        check_and_fill_git_deploy_request(state(source), CERTIFIED, request)
    with pytest.raises(PermissionDenied, match="--allow host-network"):
        check_and_limit_git_build_request(
            state(source), CERTIFIED, BuildInput(options=BuildOptions(network="host")).SerializeToString()
        )
    source.spec.allowed.append("privileged")
    check_and_fill_git_deploy_request(state(source), CERTIFIED, request)


@pytest.mark.parametrize(
    ("network", "sentence"),
    [
        (types.NetworkSpec(ingress=True), "only administrators may use ingress"),
        (types.NetworkSpec.FromString(b"\xf8\x7f\x01"), "this manager does not know one of the settings; .* the swarm"),
    ],
)
def test_no_allowance_opens_a_setting_of_administrators_or_an_unknown_one(
    network: types.NetworkSpec, sentence: str
) -> None:
    request = DeployStackRequest(name="shop", contents={"networks": [network]})
    with pytest.raises(
        PermissionDenied, match=f"^the stack's files have a setting that a Git push may not deploy: {sentence}$"
    ):
        check_and_fill_git_deploy_request(state(building()), CERTIFIED, request)


@pytest.mark.parametrize(
    ("place", "entries", "is_open"),
    [
        ("198.51.100.1:443", "", True),
        ("10.1.2.3:22", "", False),
        ("10.1.2.3:22", "egress=10.1.2.3:22", True),
        ("10.1.2.3:23", "egress=10.1.2.3:22", False),
        ("10.1.2.3:22", "egress", True),
        ("203.0.113.1:443", "egress egress=0.0.0.0/0", False),  # denied
        ("203.0.113.1:443", "egress=203.0.113.1", True),
        ("127.0.0.2:443", "egress egress=127.0.0.2", False),
        ("0.0.0.0:443", "egress", False),
        ("192.0.2.1:2378", "", False),  # the leader's own
        ("192.0.2.1:3000", "egress=host:3000", True),
        ("192.0.2.1:443", "", True),
        ("10.0.0.2:443", "", True),  # a node
        ("10.0.0.2:22", "", False),
    ],
)
def test_a_repository_must_be_open_to_the_tasks_of_the_team(place: str, entries: str, is_open: bool) -> None:
    cluster = types.Cluster(id="c", spec=types.ClusterSpec(team_limits=True))
    snapshot = state(cluster, types.Node(id="n", description=types.NodeDescription(address="10.0.0.2")))
    spec, (address, port) = TeamSpec(allowed=entries.split(), denied=["203.0.113.0/24"]), place.split(":")
    assert may_connect(snapshot, spec, address, int(port), is_own=address == "192.0.2.1") == is_open


@pytest.mark.parametrize("host", ["127.0.0.2", "0.0.0.0", "::1", "::ffff:127.0.0.1"])
async def test_only_a_server_on_loopback_may_name_loopback_for_its_lfs_files(host: str) -> None:
    assert await allowed_lfs_addresses(state(), None, ["127.0.0.1"], host, 443) == [host]
    with pytest.raises(PermissionDenied, match="loopback address"):
        await allowed_lfs_addresses(state(), None, ["192.0.2.1"], host, 443)


def resolving_to(monkeypatch: pytest.MonkeyPatch, *addresses: str) -> None:
    found = [(0, 0, 0, "", (address, 0)) for address in addresses]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: found)


@pytest.mark.parametrize(
    "address", ["10.0.0.7", "192.168.1.1", "100.64.0.1", "169.254.0.7", "168.63.129.16", "fd00::7", "::ffff:a00:7"]
)
async def test_only_a_private_server_may_name_private_hosts_for_its_lfs_files(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`allowed_lfs_addresses` connects to nothing."""
    resolving_to(monkeypatch, address)
    for server in (["10.0.0.2"], ["127.0.0.1"]):
        assert await allowed_lfs_addresses(state(), None, server, "files.test", 443) == [address]
    for server in (["192.0.2.1"], ["192.0.2.1", "10.0.0.2"], ["192.0.2.1", "127.0.0.1"]):
        with pytest.raises(PermissionDenied, match="private address"):
            await allowed_lfs_addresses(state(), None, server, "files.test", 443)


async def test_a_public_address_of_an_lfs_host_opens_none_of_its_others(monkeypatch: pytest.MonkeyPatch) -> None:
    resolving_to(monkeypatch, "10.0.0.7", "::ffff:7f00:1", "198.51.100.7")
    assert await allowed_lfs_addresses(state(), None, ["192.0.2.1"], "files.test", 443) == ["198.51.100.7"]


async def test_the_rules_of_a_team_decide_about_private_lfs_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    resolving_to(monkeypatch, "10.0.0.7")
    monkeypatch.setattr(repository, "_is_local_address", lambda _: False)
    allowed = TeamSpec(allowed=["egress=10.0.0.7"])
    assert await allowed_lfs_addresses(state(), allowed, ["192.0.2.1"], "files.test", 443) == ["10.0.0.7"]


def test_stored_credentials_cannot_be_sent_to_another_server() -> None:
    with pytest.raises(FailedPrecondition, match="source rm"):
        check_update(state(), SourceSpec(url=URL), SourceSpec(url="https://other.test/shop.git"))


@pytest.mark.parametrize(
    "spec",
    [
        *(SourceSpec(url=url) for url in ("/srv/shop", "file:///srv/shop", "ext::sh", "http://git.test/a", "-o@h:a")),
        *(
            SourceSpec(url=url)
            for url in ("git@-oX:a", "git@h:-a", "https://h:0/a", "https://ann:hush@h/a", f"{URL}\n")
        ),
        SourceSpec(url=URL, branch="--upload-pack=x"),
        SourceSpec(url=URL, path="a/../.."),
        SourceSpec(url=URL, files=["/etc/compose.yaml"]),
        SourceSpec(url=URL, variables={"LD_PRELOAD": "a.so"}),
        SourceSpec(url=URL, known_hosts="only for ssh"),
        SourceSpec(url="git@git.test:a", password="hush"),
    ],
)
def test_bad_specs_are_refused_without_repeating_a_password(spec: SourceSpec) -> None:
    with pytest.raises(InvalidArgument) as refusal:
        check_source_spec(spec)
    assert "hush" not in str(refusal.value)


@given(st.sampled_from(["https://", "ssh://git@", "git@"]), st.text("a1.:/@-#? \\[%", max_size=10))
def test_the_server_that_is_checked_is_the_one_in_the_url(start: str, rest: str) -> None:
    with suppress(InvalidArgument):
        host = server_of(start + rest).host
        assert host[0].isalnum() and rest.removeprefix(host)[0] in ":/" and not set(rest) & set("#? \\[")
