"""Finds the objects, networks, images, ports and domains that a member's spec names, and that the team may not use.

Each of them is an *obstacle*: one reason to refuse the spec, with advice.
"""

import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from swarm.basics.errors import PermissionDenied
from swarm.basics.names import INGRESS_NETWORK, MONITORING_STACK, PREDEFINED_NETWORKS, STACK_LABEL
from swarm.identity.redaction import HIDDEN_PASSWORD
from swarm.images.rights import check_image
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.https.closed import open_routes
from swarm.specs.https.proxies import PROXY_PORTS
from swarm.specs.images.references import split_reference
from swarm.specs.networking.domains import WILDCARD
from swarm.specs.networking.ports import published_numbers, span
from swarm.specs.teams.ownership import default_network_of, owns_domain, owns_name, owns_port, show_ports
from swarm.v1 import types_pb2 as types
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.core.store import Kind, Snapshot, kinds
from orchestrator.core.store.states import is_ended
from orchestrator.core.teams import uses
from orchestrator.core.teams.images import image_rights
from orchestrator.core.teams.obstacles import Obstacle, with_subject
from orchestrator.core.teams.settings import obstacles_in_settings


@dataclass
class ReferenceChecker:
    """Finds the things that a spec names and its team does not own.

    A spec may name only things of its own team, even if the caller is in others too."""

    snapshot: Snapshot
    team: TeamSpec

    def obstacles_in_service(self, spec: types.ServiceSpec) -> Iterator[Obstacle]:
        return self._obstacles_of_uses(uses.service_uses(spec), spec)

    def obstacles_in_task(self, spec: types.ServiceSpec) -> Iterator[Obstacle]:
        return self._obstacles_of_uses(uses.task_uses(spec), spec)

    def obstacles_in_volume(self, spec: types.VolumeSpec) -> Iterator[Obstacle]:
        for use in uses.volume_uses(spec):
            yield from self.obstacles_in_name(use.noun, use.name)
        yield from _hidden_password_obstacles(spec)

    def obstacles_in_labels(self, labels: Mapping[str, str]) -> Iterator[Obstacle]:
        for use in uses.label_uses(labels):
            yield from self.obstacles_in_name(use.noun, use.name)

    def _obstacles_of_uses(self, found: Iterable[uses.Use], spec: types.ServiceSpec) -> Iterator[Obstacle]:
        checked: set[str] = set()
        for use in found:
            if use.part is None:
                yield from self.obstacles_in_name(use.noun, use.name)
            elif use.noun == "network":
                yield from self._attachment_obstacles(use.part, checked)
            elif use.noun == "image":
                yield from self._image_obstacles(use.part, use.name)
            elif use.noun == "domain":
                yield from self._domain_obstacles(use.name)
            elif use.noun != "port":
                yield from self._object_obstacles(kinds.KINDS[use.noun], use.part)
            elif foreign := [number for number in published_numbers(use.part) if not owns_port(self.team, number)]:
                yield self._port_not_owned_obstacle(spec, use.part, range(foreign[0], foreign[-1] + 1))
        for mount in (mount for container in containers_of(spec.task) for mount in container.mounts):
            yield from _hidden_password_obstacles(mount.volume.spec)

    def obstacles_in_name(self, noun: str, name: str) -> Iterator[Obstacle]:
        if not owns_name(self.team, name):
            yield self._name_not_owned_obstacle(noun, name)

    def _image_obstacles(self, container: types.ContainerSpec, image: str) -> Iterator[Obstacle]:
        if not container.image and (container.image_digest or container.image_in_swarm):  # no name could be checked
            yield Obstacle(
                "only administrators may give an image's digest without its name", "give the image's name too"
            )
        digests = {container.image_digest, split_reference(image).digest} - {""}
        try:
            check_image(image_rights(self.snapshot, [self.team], digests), image, container.image_digest)
        except PermissionDenied as error:
            yield Obstacle(str(error), name=image)

    def _attachment_obstacles(self, attachment: types.NetworkAttachmentConfig, checked: set[str]) -> Iterator[Obstacle]:
        yield from obstacles_in_settings(self.team, attachment)
        yield from self._network_obstacles(attachment.network)
        if owns_name(self.team, attachment.container):
            yield from self._shared_namespace_obstacles(attachment.container.partition(".")[0], checked)
        elif attachment.container:
            yield self._name_not_owned_obstacle("container", attachment.container)

    def _shared_namespace_obstacles(self, name: str, checked: set[str]) -> Iterator[Obstacle]:
        """Yields the obstacles in the networks of the service whose network namespace a sidecar shares.

        The sidecar reaches all networks of the task that it joins, including any that an administrator has added. It may
        join any task of that service, so the specs of older tasks that still run are checked too."""
        if name in checked:
            return
        checked.add(name)
        snapshot = self.snapshot
        for service in snapshot.services.named(name):
            used = {task.revision_id for task in snapshot.tasks.of_service(service.id) if not is_ended(task)}
            running = (each.spec for each in snapshot.revisions.of_service(service.id) if each.id in used)
            for spec in (*snapshot.specs_of(service), *running):
                for use in uses.network_uses(spec.task):
                    yield from with_subject(
                        f'the network of service "{name}"', self._attachment_obstacles(use.part, checked)
                    )

    def _network_obstacles(self, reference: str) -> Iterator[Obstacle]:
        network = self.snapshot.networks.get(reference)
        name = reference if network is None else network.spec.name
        if name in (*PREDEFINED_NETWORKS, *self.team.networks) or owns_name(self.team, name):
            return
        is_of_swarm = name == INGRESS_NETWORK or name.startswith(MONITORING_STACK)  # it has the metrics of all teams
        yield Obstacle(
            f'team {self.team.name} does not own the network "{name[:80]}"',
            f"use a network of the team, such as {default_network_of(self.team)}",
            "" if is_of_swarm else f"--network-add {shlex.quote(name[:80])}",
            name=name,
        )

    def _port_not_owned_obstacle(self, spec: types.ServiceSpec, port: types.PortConfig, foreign: range) -> Obstacle:
        number, team = span(foreign.start, len(foreign) - 1), self.team
        route = f"{team.domains[0] if team.domains else 'DOMAIN'},port={port.target_port}"
        advice = f"use `x-domains: ['{route}']`" if STACK_LABEL in spec.labels else f"use --domain {route}"
        if not team.domains:
            advice += " with a domain that an administrator gives the team"
        if foreign.start in PROXY_PORTS and port.protocol != types.PORT_PROTOCOL_UDP:
            return Obstacle(f"port {foreign.start} is for the proxy, which serves the domains of all teams", advice)
        if team.ports:
            advice = f"publish one of its ports ({', '.join(map(show_ports, team.ports))})"
        else:
            advice = f"do not publish it if only the team's services connect to it; for HTTP, {advice}"
        publishers = (each for each in self.snapshot.services if not owns_name(team, each.spec.name))
        is_taken = any(owns_port(other.spec, each) for other in self.snapshot.teams for each in foreign) or any(
            used.protocol == port.protocol and any(each in foreign for each in published_numbers(used))
            for service in publishers
            for used in (*service.spec.ports, *service.published_ports)
        )
        return Obstacle(
            f"team {team.name} does not own port {number}", advice, "" if is_taken else f"--port-add {number}"
        )

    def _domain_obstacles(self, domain: str) -> Iterator[Obstacle]:
        team, bare = self.team, domain.removeprefix(WILDCARD)
        advice = f"use {' or '.join(team.domains[:3])}, or a subdomain" if team.domains else "leave it out"
        # Any path of a domain gets its cookies.
        cluster, holders = self.snapshot.cluster, self.snapshot.services.with_domain(domain)
        users = [each for each in holders if any(route.domain == domain for route in open_routes(each.spec))]
        is_console = cluster is not None and cluster.spec.console.domain == domain
        is_used = is_console or not all(owns_name(team, each.spec.name) for each in users)
        if not owns_domain(team, domain):
            others = [each.spec for each in self.snapshot.teams if each.spec.name != team.name]
            is_owned = any(
                owns_domain(other, bare) or any(own.endswith(f".{bare}") for own in other.domains) for other in others
            )
            flags = "" if is_used or is_owned else f"--domain-add {shlex.quote(bare)}"
            yield Obstacle(f"team {team.name} does not own the domain {domain}", advice, flags)
        elif is_used:
            yield Obstacle(
                f"the domain {domain} is in use outside the team, and only administrators may share it",
                "use another subdomain",
            )

    def _object_obstacles(self, kind: Kind[Any], reference: kinds.Reference) -> Iterator[Obstacle]:
        """Yields an obstacle if the reference leads to an object that the team does not own.

        The API accepts a name or the beginning of an id in the field `id`, so those are looked up too. The obstacle repeats
        only what the caller wrote, and so reveals no other name."""
        table, written = self.snapshot.table(kind), reference.id or reference.name
        found = [table[written]] if written in table else list(table.named(written))
        if reference.id and not found:
            found = table.with_id_prefix(written)
        if not found:
            yield from self.obstacles_in_name(kind.name, reference.name)
        elif not all(owns_name(self.team, each.spec.name) for each in found):
            is_name_known = found[0].spec.name == reference.name
            yield self._name_not_owned_obstacle(kind.name, reference.name if is_name_known else written)

    def _name_not_owned_obstacle(self, noun: str, name: str) -> Obstacle:
        team = self.team.name
        return Obstacle(f'team {team} does not own the {noun} "{name[:80]}"', f"begin its name with {team}-", name=name)


def _hidden_password_obstacles(spec: types.VolumeSpec) -> Iterator[Obstacle]:
    if any(HIDDEN_PASSWORD in value for value in spec.options.values()):
        yield Obstacle(
            "the options of its volume have a masked password instead of the real one", "give the password again"
        )
