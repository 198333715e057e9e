"""Checks that a team would not own the name of an image that services outside the team pull from Docker Hub.

A team owns the stacks and images whose names begin with one of its *prefixes*. Without this check, its members could
publish an image of that name in the swarm. It would replace Docker Hub's image at the next deployment of those services.
"""

from swarm.basics.errors import InUse
from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import split_reference
from swarm.specs.teams.ownership import name_matcher, owns_name, prefixes_of
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.core.images.catalog import can_publish_names
from orchestrator.core.store import Snapshot


def check_new(snapshot: Snapshot, spec: TeamSpec) -> None:
    """Raises InUse if a prefix of the new team matches a Docker Hub image that a service outside the team uses."""
    _check_prefixes_match_no_hub_image(snapshot, spec, set(prefixes_of(spec)))


def check_update(snapshot: Snapshot, stored: TeamSpec, spec: TeamSpec) -> None:
    """Raises InUse if a prefix that the update adds matches a Docker Hub image that a service outside the team uses."""
    _check_prefixes_match_no_hub_image(snapshot, spec, set(prefixes_of(spec)).difference(prefixes_of(stored)))


def _check_prefixes_match_no_hub_image(snapshot: Snapshot, team: TeamSpec, prefixes: set[str]) -> None:
    if not (prefixes and can_publish_names(snapshot)):
        return
    is_prefixed = name_matcher(sorted(prefixes))
    for service in snapshot.services:
        if service.removing or owns_name(team, service.spec.name):
            continue
        for container in image_users(service.spec.task):
            image = split_reference(container.image)
            name = image.short_path
            # A team never owns the image that is named by its prefix alone.
            if not (image.registry or container.image_in_swarm) and name not in prefixes and is_prefixed(name):
                raise InUse(
                    f'team {team.name} would own the image name "{name}", so its members could replace the image of service '
                    f'"{service.spec.name}", which is outside the team; choose another name or prefix for the team, or write '
                    "docker.io/ before the image name in that service"
                )
