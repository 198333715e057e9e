"""Finds the objects, images, ports and domains for which a Git push needs an administrator's approval. Pure.

This applies only if no team owns the push's stack. Without approval, the push may use unused domains, its stack's own
objects, and everything that its stack uses already. The stack owns an object that has the stack's label. It also owns an
object without a label if the name begins with the stack's name and `_`, and nothing outside the stack uses it.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from swarm.basics.errors import PermissionDenied
from swarm.basics.names import CLONE_LABEL, PREDEFINED_NETWORKS, STACK_LABEL
from swarm.images.rights import check_image
from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import parse_image_reference, split_reference
from swarm.specs.networking.domains import WILDCARD
from swarm.specs.teams.ownership import owns_domain
from swarm.specs.templates import PLACEHOLDERS, Values, expanded
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import Route
from swarm.v1.sources_pb2 import Source, SourceSpec

from orchestrator.core.queries.stacks import longest_stack_prefix_of, stack_names
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.teams import uses
from orchestrator.core.teams.images import repository_prefix
from orchestrator.core.teams.push_images import image_rights_for_running
from orchestrator.core.teams.uses import Use

type Specs = Sequence[tuple[str, Any]]  # each with the name of its kind

_ISOLATED_BUILD_NETWORKS = ("", "bridge", *PREDEFINED_NETWORKS)  # network modes that reach no other stack
_UNEXPANDED_PLACEHOLDERS = {
    name: f"{{{{{name}}}}}" for name in PLACEHOLDERS
}  # these placeholders stay in the names of volumes


def uses_needing_approval(snapshot: Snapshot, stack: str, specs: Specs) -> list[str]:
    """Describes each thing that a Git push uses and that needs approval, as in `the secret "bank_password"`.

    `specs` must be all specs of the push."""
    owner = _StackRights(snapshot, stack, specs)
    return list(dict.fromkeys(_describe_use(use) for use in _uses_in_specs(snapshot, specs) if not owner.may_use(use)))


def check_build_network(snapshot: Snapshot, stack: str, network: str) -> None:
    """Raises PermissionDenied if a push would build in a network that its stack does not use.

    The push cannot wait for approval here, because its build runs before it sends its request to deploy."""
    if network not in _ISOLATED_BUILD_NETWORKS and not _StackRights(snapshot, stack, ()).may_use(
        Use("network", network)
    ):
        raise PermissionDenied(
            f'a push may not build in the network "{network[:80]}", which its stack does not use; remove `build.network`'
        )


class _StackRights:
    """Decides which objects, images, ports and domains a push to one stack may use without approval."""

    def __init__(self, snapshot: Snapshot, stack: str, pushed: Specs) -> None:
        self._snapshot, self._stack, self._stacks = snapshot, stack, {stack, *stack_names(snapshot)}
        source = (snapshot.table(kinds.SOURCE).by_name(stack) or Source(spec=SourceSpec(name=stack))).spec
        containers = [each for noun, spec in pushed if noun == "service" for each in image_users(spec.task)]
        digests = {digest for each in containers for digest in (each.image_digest, split_reference(each.image).digest)}
        self._images = image_rights_for_running(snapshot, source, digests - {""})
        # The nodes may have data for a volume that the managers do not know, so declaring one does not make it new.
        self._declared = {(noun, spec.name) for noun, spec in pushed if noun != "volume"}
        running = (spec for each in snapshot.services if not each.removing for spec in snapshot.specs_of(each))
        stored: list[tuple[str, Any]] = [("service", spec) for spec in running if spec.labels.get(CLONE_LABEL) != stack]
        stored += (("volume", each.spec) for each in snapshot.table(kinds.VOLUME))
        own = [each for each in stored if self._has_stack_label(each[1])]
        others = [each for each in stored if not self._has_stack_label(each[1])]
        self._used = {(use.noun, use.name, use.limit) for use in _uses_in_specs(snapshot, own)}
        self._shared = {(use.noun, use.name) for use in _uses_in_specs(snapshot, others, with_own_names=False)}
        if snapshot.cluster:
            self._shared.add(("secret", snapshot.cluster.spec.backups.secret))

    def may_use(self, use: Use) -> bool:
        if use.noun == "domain":
            return self._may_have_route(use.part)
        if use.noun == "image":
            return self._may_run_image(use.name, use.part.image_digest)
        if not self._used.isdisjoint((use.noun, use.name, limit) for limit in ("", use.limit)):
            return True
        if use.noun == "stack":
            return use.name == self._stack
        return use.noun != "port" and self._owns_object(use.noun, use.name)

    def _has_stack_label(self, spec: Any) -> bool:
        return bool(spec.labels.get(STACK_LABEL) == self._stack)

    def _owns_object(self, noun: str, name: str) -> bool:
        stored = self._snapshot.table(kinds.KINDS[noun]).named(name)
        if labels := {each.spec.labels.get(STACK_LABEL, "") for each in stored} - {""}:
            return labels == {self._stack}
        if (noun, name) in self._shared or self._snapshot.teams.owner_of(name):
            return False
        if stack := longest_stack_prefix_of(self._stacks, name):
            return stack == self._stack
        return not stored and (noun, name) in self._declared

    def _may_run_image(self, image: str, digest: str) -> bool:
        if "@" not in image and self._images.names.get(repository_prefix(self._snapshot, image)):
            image = parse_image_reference(
                image
            ).tagged  # a name such as `cafe` would be taken for the beginning of an id
        with suppress(PermissionDenied):
            check_image(self._images, image, digest)
            return True
        return False

    def _may_have_route(self, route: Route) -> bool:
        """Whether the stack may have this route.

        A route on any path receives the cookies of the whole domain, so the stack may not join a domain that others
        use. If it shares a domain already, it may not take over paths that other stacks serve."""
        snapshot, domain = self._snapshot, route.domain
        paths = self._routed_paths_of_domain(domain) or self._routed_paths_of_domain(
            WILDCARD + domain.partition(".")[2]
        )
        matching = [path for path in paths if f"{route.path}/".startswith(f"{path}/")]
        if matching and not paths[max(matching, key=len)]:
            return False
        is_console = snapshot.cluster is not None and snapshot.cluster.spec.console.domain == domain
        is_of_team = any(owns_domain(each.spec, domain) for each in snapshot.teams)
        return ("domain", domain, "") in self._used or (all(paths.values()) and not (is_console or is_of_team))

    def _routed_paths_of_domain(self, domain: str) -> dict[str, bool]:
        """Maps each routed path of the domain to whether this stack serves it.

        Clones (test copies) of the stack are left out, because they give up their domains to the stack."""
        services = (each for each in self._snapshot.services.with_domain(domain) if not each.removing)
        specs = (each.spec for each in services if each.spec.labels.get(CLONE_LABEL) != self._stack)
        return {
            route.path: self._has_stack_label(spec) for spec in specs for route in spec.routes if route.domain == domain
        }


def _uses_in_specs(snapshot: Snapshot, specs: Specs, *, with_own_names: bool = True) -> Iterator[Use]:
    """The objects, images, ports and domains that the specs refer to, with names in place of ids."""
    for noun, spec in specs:
        if with_own_names:
            yield Use(noun, spec.name)
        if noun == "service":
            yield from _with_resolved_names(snapshot, uses.service_uses(spec), spec)
        elif noun == "volume":
            yield from uses.volume_uses(spec)


def _with_resolved_names(snapshot: Snapshot, found: Iterable[Use], spec: types.ServiceSpec) -> Iterator[Use]:
    for use in found:
        if use.noun == "network":
            if use.part.container:  # a sidecar gets the networks of the service that it joins
                yield Use("service", use.part.container.partition(".")[0])
            elif use.name not in PREDEFINED_NETWORKS:  # the host's network is a setting
                network = snapshot.networks.get(use.name)
                yield use._replace(name=network.spec.name if network else use.name)
        elif use.noun == "volume":
            if use.part is None:  # otherwise it is the declaration of a mounted volume
                yield use._replace(name=expanded(use.name, Values(_UNEXPANDED_PLACEHOLDERS, spec.labels)))
        elif use.noun in ("secret", "config") and use.part is not None and use.part.id:
            stored = snapshot.table(kinds.KINDS[use.noun]).get(use.part.id)
            yield use._replace(name=stored.spec.name if stored else use.name)
        else:
            yield use


def _describe_use(use: Use) -> str:
    name = use.name + use.part.path if use.noun == "domain" else use.name
    return f'the {use.noun} "{name}"' + (f" ({use.limit})" if use.limit else "")
