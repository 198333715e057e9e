"""Checks that a team's prefixes do not cover the name of an image that other services pull from Docker Hub.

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
    """Checks that a new team can have its prefixes. Raises InUse."""
    _check_prefixes(snapshot, spec, set(prefixes_of(spec)))


def check_update(snapshot: Snapshot, stored: TeamSpec, spec: TeamSpec) -> None:
    """Checks that the team can have the prefixes that the update adds. Raises InUse."""
    _check_prefixes(snapshot, spec, set(prefixes_of(spec)).difference(prefixes_of(stored)))


def _check_prefixes(snapshot: Snapshot, team: TeamSpec, prefixes: set[str]) -> None:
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
                    f'team {team.name} could replace the image "{name}", which service "{service.spec.name}" '
                    "runs outside the team; choose another name or prefix, or write docker.io/ before that image"
                )
