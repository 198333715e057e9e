"""Decides the rights of a deployment from Git.

A *source* is the Git repository that a stack follows. A deployment of it calls the API with its own certificate. The
deployment has the rights of the stack's team, but only for that stack, and only while its state is BUILDING.

If no team owns the stack, the deployment calls as an administrator, but may use only the settings that a team may. So
the right to push to the repository does not give root on the hosts. `pushes` and `push_images` stop such a deployment from
using the objects and images of other owners. `authorization._SOURCES_MAY` lists the calls that any deployment from Git may
make.
"""

from collections.abc import Iterable
from dataclasses import replace

from google.protobuf.message import Message
from swarm.basics.errors import FailedPrecondition, PermissionDenied, Unauthenticated
from swarm.identity.peers import Peer
from swarm.identity.users import holding
from swarm.specs.teams.limits import DEFAULT_LIMITS
from swarm.v1.builds_pb2 import BuildInput
from swarm.v1.control_pb2 import DeployStackRequest
from swarm.v1.sources_pb2 import Source, SourceDeployment
from swarm.v1.stacks_pb2 import PRUNING_UNSPECIFIED, PRUNING_WHEN_SERVED
from swarm.v1.teams_pb2 import BuildLimits, TeamSpec
from swarm.v1.users_pb2 import Membership, Rights

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.teams.push_images import check_built_image_names, image_rights_for_building
from orchestrator.core.teams.pushes import check_build_network
from orchestrator.core.teams.settings import obstacles_in_settings

USER_PREFIX = "git:"  # no user's name has a colon
IMAGES_PREFIX = "images:"  # of the user of image updates
_MAX_USER_NAME = 64  # characters in a certificate


def user_name_of_source(source: Source) -> str:
    """The user name of the source's deployments, as certificates, releases and the audit log show it."""
    return f"{USER_PREFIX}{source.spec.name}"[:_MAX_USER_NAME]


def owning_team_id(snapshot: Snapshot, stack: str) -> str:
    team = snapshot.teams.owner_of(stack)
    return team.id if team else ""


def team_of_source(snapshot: Snapshot, source: Source) -> TeamSpec | None:
    """The team with whose rights the source deploys, or None for an administrator's source.

    Raises FailedPrecondition if the stack's team is no longer the one that is stored in the source. Without that check,
    removing a team would give its members' pushes an administrator's rights."""
    name = source.spec.name
    if owning_team_id(snapshot, name) != source.team_id:
        raise FailedPrecondition(
            f"the stack's team has changed, so the stack is no longer deployed from Git; run `swarmctl source rm {name}`, "
            "and then follow its repository again"
        )
    team = snapshot.teams.get(source.team_id)
    return team.spec if team else None


def source_deployed_by(snapshot: Snapshot, peer: Peer) -> Source:
    """The Git source whose running deployment is the caller `peer`.

    Raises Unauthenticated if the deployment has ended or the source is paused, and FailedPrecondition if an earlier
    deployment of the same files was rolled back."""
    for source in snapshot.table(kinds.SOURCE):
        newest = next(iter(source.status.deployments), SourceDeployment())
        if newest.id == peer.session and newest.state == SourceDeployment.BUILDING and not source.spec.paused:
            if newest.inputs in source.status.rolled_back:  # an earlier deployment of them has failed meanwhile
                raise FailedPrecondition(
                    "the same files were rolled back before, so they are not deployed again; push a fix"
                )
            return source
    raise Unauthenticated(
        f"the Git deployment {peer.name!r} has ended or was paused, so its certificate is no longer accepted"
    )


def with_source_rights(snapshot: Snapshot, peer: Peer) -> Peer:
    """Gives a peer that deploys a source the rights of that source. Raises Unauthenticated, FailedPrecondition."""
    source = source_deployed_by(snapshot, peer)
    team = team_of_source(snapshot, source)
    rights = Rights(teams=[Membership(team=team.name, deploy=True)]) if team else Rights(admin=True)
    return replace(holding(peer, [rights]), followed_stack=source.spec.name)


def check_source_deploys_own_stack(peer: Peer, stack: str) -> None:
    if peer.followed_stack not in ("", stack):
        raise PermissionDenied(f'{peer.name!r} may deploy only the stack "{peer.followed_stack}"')


def check_and_fill_git_deploy_request(snapshot: Snapshot, peer: Peer, request: DeployStackRequest) -> None:
    """Checks the request of a deployment from Git, and sets its commit and options from the stored source.

    Raises PermissionDenied, Unauthenticated."""
    check_source_deploys_own_stack(peer, request.name)
    source, contents = source_deployed_by(snapshot, peer), request.contents
    check_settings_of_teamless_push(source, (*contents.services, *contents.networks, *contents.volumes))
    # A check also runs with the settings of the current release, which an administrator may have deployed.
    checked = (snapshot.services.by_name(f"{request.name}_{each.service}") for each in request.policy.checks)
    check_settings_of_teamless_push(source, [service.spec.task for service in checked if service])
    for option in ("copy", "expires", "scheduled", "rehearse", "no_rehearsal", "leaves_data"):
        request.ClearField(option)
    if source.spec.rehearse:
        request.rehearse.SetInParent()
    request.commit = source.status.deployments[0].commit
    request.pruning = PRUNING_WHEN_SERVED if source.spec.prune else PRUNING_UNSPECIFIED


def check_and_limit_git_build_request(snapshot: Snapshot, peer: Peer, data: bytes) -> bytes:
    """Checks the first `Solve` request of a build from Git, and returns it with a memory limit.

    The limit is needed because no user watches these builds. Raises PermissionDenied."""
    source, request = source_deployed_by(snapshot, peer), BuildInput.FromString(data)
    check_settings_of_teamless_push(source, [request.options])
    team = team_of_source(snapshot, source)
    if team is None:
        check_built_image_names(snapshot, source.spec, request.options.tags)
        check_build_network(snapshot, source.spec.name, request.options.network)
        request.options.limits.CopyFrom(BuildLimits(images=image_rights_for_building(snapshot, source.spec), urls=True))
    # A team's limit applies even if it is 0, which means no limit.
    limits = team.limits if team and team.limits.HasField("build_memory_bytes") else DEFAULT_LIMITS
    request.options.memory_bytes = source.spec.build_memory_bytes or limits.build_memory_bytes
    request.options.memory_by_default = not source.spec.build_memory_bytes and limits is DEFAULT_LIMITS
    return bytes(request.SerializeToString())


def check_image_names_of_teamless_push(snapshot: Snapshot, peer: Peer, names: Iterable[str]) -> None:
    """Checks the names under which a deployment from Git publishes an image, if no team owns its stack.

    The check of the build is not enough, because a multi-platform image gets its names only after its builds. Raises
    PermissionDenied, Unauthenticated."""
    if peer.followed_stack and not (source := source_deployed_by(snapshot, peer)).team_id:
        check_built_image_names(snapshot, source.spec, names)


def check_settings_of_teamless_push(source: Source, messages: Iterable[Message]) -> None:
    """Raises PermissionDenied if a push to a stack without a team has settings that an administrator must allow."""
    if source.team_id:
        return  # the checks of members apply
    as_team = TeamSpec(allowed=source.spec.allowed)
    obstacles = [each for message in messages for each in obstacles_in_settings(as_team, message)]
    for each in obstacles:
        if not each.flags:
            raise PermissionDenied(f"the stack's files have a setting that a Git push may not deploy: {each.problem}")
    if flags := " ".join(dict.fromkeys(each.flags.replace("--allow-add", "--allow", 1) for each in obstacles)):
        command = f"swarmctl source update {source.spec.name} {flags}"
        raise PermissionDenied(
            f"the stack's files use settings that give access to the hosts; to permit them: {command}"
        )
