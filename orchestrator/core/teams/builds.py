"""Checks the requests of team members to the node that builds or receives their images.

All teams share that node's image store.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from swarm.basics.errors import FailedPrecondition, PermissionDenied
from swarm.basics.names import PREDEFINED_NETWORKS
from swarm.identity.authorization import is_team_member
from swarm.identity.peers import Peer
from swarm.images.rights import check_digest, check_image
from swarm.specs.images.references import is_bare_id
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.teams.limits import LIMITS, limits_of, task_limits
from swarm.specs.teams.ownership import Allowance, allows, who_can
from swarm.v1.builds_pb2 import BuildInput, BuildOptions
from swarm.v1.image_uploads_pb2 import FindLayersRequest, PushIndexRequest, UploadRequest
from swarm.v1.node_pb2 import ImageRequest, InspectImageRequest, RemoveImageRequest, TagImageRequest
from swarm.v1.teams_pb2 import BuildLimits, ImageRights, TeamSpec
from swarm.v1.types_pb2 import Node

from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.teams.admission import require_team_specs
from orchestrator.core.teams.images import image_rights, joined_team_ids, require_image_name_owner
from orchestrator.core.teams.settings import check_settings

_MOUNT_NAMESPACE = "BUILDKIT_CACHE_MOUNT_NS"
_OWNER_LABEL = "swarm.team"
_KEPT_CONTEXT = "client:"  # begins the key under which the node caches a client's build context


def check_and_limit_build_host_request(
    snapshot: Snapshot, teams: Collection[str], node: Node, method: str, data: bytes
) -> bytes:
    """Checks the first message of a member's call to the gRPC service `BuildHost`, and adds the team's rights and limits.

    `data` and the result are serialised. Raises PermissionDenied, FailedPrecondition."""
    message, check = _REQUESTS[method]
    request = message.FromString(data)
    check(snapshot, require_team_specs(snapshot, teams), request)
    if isinstance(request, BuildInput):
        _check_build_node_constraints(snapshot, teams, node, request.options)
    if "rights" in message.DESCRIPTOR.fields_by_name:
        request.rights.CopyFrom(_image_rights_of_teams(snapshot, teams))
    return bytes(request.SerializeToString())


def _image_rights_of_teams(snapshot: Snapshot, teams: Collection[str]) -> ImageRights:
    """The image names that these teams may use. A node checks access to its stored images and layers against them.

    Raises PermissionDenied if none of the teams exists."""
    return image_rights(snapshot, require_team_specs(snapshot, teams), digests=())


def image_rights_of_caller(snapshot: Snapshot, caller: Peer) -> ImageRights | None:
    """Which images the caller's teams may use. None unless the caller is a team member."""
    return _image_rights_of_teams(snapshot, caller.deploys) if is_team_member(caller) else None


def _check_build_node_constraints(
    snapshot: Snapshot, teams: Collection[str], node: Node, options: BuildOptions
) -> None:
    team = _teams_whose_rules_apply_to_build(snapshot, require_team_specs(snapshot, teams), options)[0]
    for text in team.constraints:
        if not parse_constraint(text).allows(node):
            raise FailedPrecondition(
                f'team {team.name} cannot build on node "{node_name(node)}", which does not meet its constraint {text}; '
                "choose another with --node"
            )


def allowed_or_all_build_nodes(snapshot: Snapshot, caller: Peer) -> list[Node]:
    """The nodes that meet the placement constraints of the caller's teams, or all nodes if none does."""
    teams = snapshot.teams.specs_of_teams(caller.deploys) if is_team_member(caller) else []
    constraints = [parse_constraint(text) for team in teams for text in team.constraints]
    allowed = [node for node in snapshot.nodes if all(each.allows(node) for each in constraints)]
    return allowed or list(snapshot.nodes)


def check_may_use_image(snapshot: Snapshot, teams: Sequence[TeamSpec], reference: str) -> None:
    """Raises PermissionDenied unless the teams may use the image with this name or id.

    An image that was just built or uploaded has only an id, and passes this check. The node that stores such an image
    checks access to it, because that node knows who sent it."""
    if is_bare_id(digits := reference.removeprefix("sha256:")):
        check_digest(image_rights(snapshot, teams, [f"sha256:{digits}"]), f"sha256:{digits}")
    else:
        _check_name_has_no_digest(reference)
        check_image(image_rights(snapshot, teams, digests=()), reference)


def check_may_name_image(snapshot: Snapshot, teams: Sequence[TeamSpec], reference: str) -> None:
    """Raises PermissionDenied unless one of the teams owns this image name, and the name has no digest."""
    _check_name_has_no_digest(reference)
    require_image_name_owner(snapshot, teams, reference)


def _check_name_has_no_digest(reference: str) -> None:
    if "@" in reference:  # a node would ignore the name
        raise PermissionDenied(
            f'only administrators may name an image by its digest here; write "{reference}" as NAME:TAG'
        )


def _teams_whose_rules_apply_to_build(
    snapshot: Snapshot, teams: Sequence[TeamSpec], options: BuildOptions
) -> Sequence[TeamSpec]:
    """The teams whose rules apply to a build: the team that owns its tags, or all of `teams` if it has no tags.

    A build has no tags if it makes one platform of a multi-platform image. Raises PermissionDenied unless one of `teams`
    owns all the tags."""
    for tag in options.tags:
        teams = [require_image_name_owner(snapshot, teams, tag)]
    return teams


def checked_build_memory_limit(snapshot: Snapshot, team: TeamSpec, wanted: int, option: str) -> int:
    """The memory limit of a build step in bytes: `wanted`, or else the team's limit.

    Raises FailedPrecondition if `wanted` exceeds the team's limit. The error names the flag `option`."""
    limit = limits_of(snapshot.cluster, team).build_memory_bytes
    if limit and wanted > limit:
        noun, flag, show = LIMITS["build_memory_bytes"]
        advice = who_can(team.name, f"--limit-{flag} {show(wanted)}")
        raise FailedPrecondition(
            f"the limit of team {team.name} for the {noun} is {show(limit)}; set a lower {option}, or {advice}"
        )
    return wanted or limit


def _check_and_limit_build(snapshot: Snapshot, teams: Sequence[TeamSpec], request: BuildInput) -> None:
    """Checks a member's build, and writes the team's limits into the request.

    If the build has no tag, the limits of the caller's first team apply. The caller gains nothing by that, because a tag
    could select any of the caller's teams."""
    options, sender = request.options, joined_team_ids(snapshot, teams)
    teams = _teams_whose_rules_apply_to_build(snapshot, teams, options)
    if options.network not in ("", *PREDEFINED_NETWORKS):
        raise PermissionDenied(f"only administrators may build with --network {options.network[:80]}")
    for team in teams:
        check_settings(team, options)
    is_chosen = options.memory_bytes and not options.memory_by_default
    options.memory_by_default = not is_chosen and not teams[0].limits.HasField("build_memory_bytes")
    options.memory_bytes = checked_build_memory_limit(snapshot, teams[0], options.memory_bytes, "--memory")
    of_tasks = task_limits(snapshot.cluster, teams[0])
    limits = BuildLimits(
        pids=of_tasks.pids,
        pids_by_default=of_tasks.pids_by_default,
        egress=of_tasks.egress if of_tasks.HasField("egress") else None,
        cache=joined_team_ids(snapshot, teams),
        images=image_rights(snapshot, teams),
        urls=all(allows(team, Allowance.BUILD_URL) for team in teams),
    )
    limits.images.sender = sender
    options.limits.CopyFrom(limits)
    options.labels[_OWNER_LABEL] = limits.cache  # or equal builds of two teams would have one id, which the first owns
    options.build_args[_MOUNT_NAMESPACE] = f"{limits.cache}/{options.build_args.get(_MOUNT_NAMESPACE, '')}"
    for name, source in list(options.contexts.items()):
        if source.startswith(_KEPT_CONTEXT):
            options.contexts[name] = f"{_KEPT_CONTEXT}{limits.cache}/{source.removeprefix(_KEPT_CONTEXT)}"


def _check_tagging(snapshot: Snapshot, teams: Sequence[TeamSpec], request: TagImageRequest) -> None:
    check_may_name_image(snapshot, teams, request.target)
    check_may_use_image(snapshot, teams, request.source)


def _check_image_name_in_request(snapshot: Snapshot, teams: Sequence[TeamSpec], request: Any) -> None:
    check_may_name_image(snapshot, teams, request.reference)


_REQUESTS: Mapping[str, tuple[Any, Callable[[Snapshot, Sequence[TeamSpec], Any], None]]] = {
    "Solve": (BuildInput, _check_and_limit_build),
    "FindLayers": (FindLayersRequest, lambda *_: None),
    "Upload": (UploadRequest, lambda *_: None),
    "Inspect": (
        InspectImageRequest,
        lambda snapshot, teams, request: check_may_use_image(snapshot, teams, request.reference),
    ),
    "Tag": (TagImageRequest, _check_tagging),
    "Push": (ImageRequest, _check_image_name_in_request),
    "PushIndex": (PushIndexRequest, _check_image_name_in_request),
    "Remove": (RemoveImageRequest, _check_image_name_in_request),
}
