"""Why a stack cannot be deployed, and what the user should know about it. The managers check each spec again."""

from collections.abc import Collection, Iterable, Iterator
from copy import deepcopy

from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, SwarmError
from swarm.basics.names import CLONE_LABEL, PREDEFINED_NETWORKS, QUORUM_LABEL, some_of
from swarm.network.mesh import asks_for_encryption
from swarm.specs.containers.task_parts import configs_of, containers_of
from swarm.specs.https.conflicts import route_conflicts
from swarm.specs.https.secrets import check_contents
from swarm.specs.networking.networks import RESERVED
from swarm.specs.scheduling.modes import is_job, mode_name
from swarm.specs.storage.replacements import left_mounts, unmounted_warnings
from swarm.specs.storage.replication import by_host_name, lookalikes
from swarm.specs.storage.roles import database_port
from swarm.specs.storage.volumes import asks_to_spread, binds, is_cache_path, plugin_of
from swarm.specs.templates import in_service
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.handover import Entrances, overlap, port_conflicts, taken_data
from orchestrator.stacks.model import KINDS, CurrentObjects, Kind, Stack, becomes_attachable
from orchestrator.validation.quorums import failover_refusals
from orchestrator.validation.rehearsals import check_backups

MAX_LEFT_OVER = 20  # services that a warning names
_SLOT = "{{.Task.Slot}}"
_PRUNE = "the files no longer name that one, so --prune removes it"


def refusals(stack: Stack, current: CurrentObjects, *, prune: bool) -> Iterator[SwarmError]:
    """An error for each reason why the stack cannot be deployed."""
    yield from _volume_refusals(stack, current)
    yield from map(FailedPrecondition, failover_refusals(stack.services, stack.volumes))
    yield from _service_refusals(stack, current, prune=prune)
    yield from second_writers(stack, current, prune=prune)
    for kind, name in dict.fromkeys(stack.external):
        if name not in current.by_name(kind):
            yield NotFound(
                f'{kind} "{name}" does not exist, and the stack does not create it; create it first (`swarmctl {kind} create`)'
            )
    yield from _lost_objects(stack, current)
    yield from _network_refusals(stack, current, prune=prune)
    for secret in stack.secrets:
        if not secret.data:  # an update without content would keep the old one
            yield FailedPrecondition(f'secret "{secret.name}" is empty; a secret needs at least one byte')


def _lost_objects(stack: Stack, current: CurrentObjects) -> Iterator[SwarmError]:
    """The external objects of an earlier release that were removed since. Only the specs of its services name them."""
    known = {*stack.external, *(("network", name) for name in PREDEFINED_NETWORKS)}
    for kind in KINDS:
        known |= {(kind, spec.name) for spec in stack.specs(kind)}
        known |= {(kind, key) for each in current.objects(kind) for key in (each.id, each.spec.name)}
    for spec in stack.services:
        used: list[tuple[Kind, str]] = [("network", each.network) for each in spec.task.networks]
        used += [("secret", each.name) for container in containers_of(spec.task) for each in container.secrets]
        used += [("config", each.name) for each in configs_of(spec.task)]
        for kind, name in used:
            if name and (kind, name) not in known:
                yield NotFound(
                    f'service "{spec.name}" needs the {kind} "{name}", which no longer exists; '
                    f"create it again (`swarmctl {kind} create`), or deploy files without it"
                )


def policy_refusals(stack: Stack, current: CurrentObjects) -> Iterator[SwarmError]:
    """The reasons for which `x-release` refuses a deployment. They do not hold for previews, which ignore the policy."""
    mounted = {mount.source for spec in stack.services for mount in _volume_mounts(spec)}
    volumes = [*stack.volumes, *(each.spec for each in current.volumes if each.spec.name in mounted)]
    try:
        if stack.policy and stack.policy.prove_backups:
            check_backups(stack.name, stack.services, volumes)
    except FailedPrecondition as error:
        yield error


def line_refusals(joined_commands: Iterable[str]) -> Iterator[SwarmError]:
    """Refuses the commands on several lines. Their later lines would be arguments, so a check could pass without them."""
    for place in joined_commands:
        yield InvalidArgument(
            f"{place}: the command has several lines; write it on one line, or as ['sh', '-ec', '…'] to run each"
        )


def _volume_refusals(stack: Stack, current: CurrentObjects) -> Iterator[SwarmError]:
    options = {
        mount.source: _storage(mount)
        for service in current.by_name("service").values()
        if stack.owns(service.spec)
        for mount in _volume_mounts(service.spec)
    }
    mounts = (mount for spec in stack.services for mount in _volume_mounts(spec))
    for name in sorted({m.source for m in mounts if m.source in options and _storage(m) != options[m.source]}):
        yield FailedPrecondition(
            f'volume "{name}" keeps the driver and the driver_opts that it was created with; give the new one another '
            "name, or first remove the services that mount it, and then the volume"
        )


def _storage(mount: types.Mount) -> tuple[str, dict[str, str]]:
    return plugin_of(mount.volume.spec), dict(mount.volume.spec.options)


def _service_refusals(stack: Stack, current: CurrentObjects, *, prune: bool) -> Iterator[SwarmError]:  # noqa: C901
    others = {name: service.spec for name, service in current.by_name("service").items()}
    for spec in stack.services:
        stored = others.pop(spec.name, spec)
        if not stack.owns(stored):
            yield AlreadyExists(
                f'service "{spec.name}" exists already, and this stack did not create it; remove it, or choose another name'
            )
        elif mode_name(spec) != mode_name(stored):
            yield FailedPrecondition(
                f'service "{spec.name}" is {mode_name(stored)} and cannot become {mode_name(spec)}; '
                f"remove it first (`swarmctl service rm {spec.name}`)"
            )
    outside = Entrances(others.values())
    for spec in stack.services:
        for (protocol, port), holder in port_conflicts(spec, outside.rivals_of(spec)):
            if not (prune and stack.owns(holder)):
                advice = _PRUNE if stack.owns(holder) else "choose another port or remove that one"
                yield AlreadyExists(
                    f'service "{spec.name}": port {port}/{protocol} is already published by service "{holder.name}"; {advice}'
                )
    secrets = {secret.name: secret for secret in stack.secrets}
    earlier = Entrances()
    for spec in stack.services:
        for conflict in route_conflicts(spec, [*earlier.rivals_of(spec), *outside.rivals_of(spec)]):
            is_unused = conflict.holder.name in others and stack.owns(conflict.holder)
            if not (prune and is_unused) and conflict.holder.labels.get(CLONE_LABEL) != stack.name:  # clones yield
                yield AlreadyExists(f'service "{spec.name}": {conflict}; {_PRUNE if is_unused else conflict.advice}')
        earlier.add(spec)
        try:
            check_contents(spec.routes, secrets)
        except InvalidArgument as error:
            yield InvalidArgument(f'service "{spec.name}": {error}')


def second_writers(stack: Stack, current: CurrentObjects, *, prune: bool) -> Iterator[SwarmError]:
    """The services that would begin to write to the data of one that the stack neither names nor removes."""
    stored = {name: service.spec for name, service in current.by_name("service").items()}
    handled = {spec.name for spec in stack.services} | set(left_over(stack, current) if prune else ())
    for holder, held in stored.items():
        if not stack.owns(held) or holder in handled:
            continue
        for source, spec in taken_data(held, stack.services, stored, with_logs=bool(database_port(held, ()))):
            yield AlreadyExists(
                f'service "{spec.name}" would write to {source} while service "{holder}" still does; '
                "the files no longer name that one, so --prune stops it first. If both should, deploy them together"
            )


def left_over(stack: Stack, current: CurrentObjects) -> list[str]:
    """The names of the stack's services that its files do not name."""
    return [service.spec.name for service in current.unused(stack, "service") if not service.removing]


def left_over_warnings(stack: Stack, current: CurrentObjects) -> list[str]:
    """Warns a deployment that does not prune of the objects that stay."""
    if not (names := left_over(stack, current)):
        return []
    stay, them = ("stays", "it") if len(names) == 1 else ("stay", "them")
    return [f"{some_of(names, MAX_LEFT_OVER)} {stay}, although the files do not name {them}; --prune removes {them}"]


def _network_refusals(stack: Stack, current: CurrentObjects, *, prune: bool) -> Iterator[SwarmError]:
    networks = current.by_name("network")
    for spec in stack.networks:
        stored = networks[spec.name].spec if spec.name in networks else spec
        wanted, existing = _without_reserved(spec), _without_reserved(stored)
        fields = [
            one.name for one in spec.DESCRIPTOR.fields if getattr(wanted, one.name) != getattr(existing, one.name)
        ]
        if not stack.owns(stored):
            yield FailedPrecondition(
                f'network "{spec.name}" exists already, and this stack did not create it; write external: true to use it'
            )
        elif asks_for_encryption(spec) and not asks_for_encryption(stored):
            yield FailedPrecondition(
                f'network "{spec.name}" was created without the option encrypted, and networks cannot change; name '
                "another network, or leave the option out and run `swarmctl swarm update --encrypted`"
            )
        elif fields and not becomes_attachable(spec, stored):
            yield FailedPrecondition(
                f'network "{spec.name}" differs from the files in {" and ".join(fields)}, and networks cannot change; '
                "remove the stack first, or name another network"
            )
    if prune:
        return
    for old in current.unused(stack, "network"):
        for spec in stack.networks:
            if overlap(spec.subnet, old.subnet):
                yield AlreadyExists(
                    f'network "{spec.name}": subnet {spec.subnet} overlaps with {old.subnet} of network "{old.spec.name}"; '
                    f"{_PRUNE}, and its services have no tasks meanwhile"
                )


def _without_reserved(spec: types.NetworkSpec) -> types.NetworkSpec:
    """The network's spec without its reserved addresses.

    A service can also get a fixed address that its network did not reserve, if the address is free."""
    made = deepcopy(spec)
    for name in spec.aux_addresses:
        if name.startswith(RESERVED):
            del made.aux_addresses[name]
    return made


def warnings(stack: Stack, current: CurrentObjects, *, prune: bool = False) -> Iterator[str]:
    running = [each.spec for each in current.services if stack.owns(each.spec)]
    yield from unmounted_warnings(left_mounts(running, stack.services, prune=prune))
    yield from _lost_domains(stack, current)
    yield from _split_volumes(stack)
    yield from _ambiguous_names(stack, current)


def replaced_secrets(stack: Stack, current: CurrentObjects, changed: Collection[str]) -> Iterator[str]:
    """Warns of new passwords from a chart, because a database keeps its old one. `changed`: see `CheckStackResponse`."""
    stored = current.by_name("secret")
    names = [each.name for each in stack.secrets if each.name in stored and f"secret {each.name}" in changed]
    if names and stack.has_manifests:
        yield (
            f"the content of {some_of(names)} changes; if a chart made up a new password, run "
            f"`swarmctl stack rollback {stack.name}`, and put the old one into the chart's values"
        )


def _lost_domains(stack: Stack, current: CurrentObjects) -> Iterator[str]:
    before = {name: service.spec for name, service in current.by_name("service").items()}
    after = before | {spec.name: spec for spec in stack.services}
    kept = {route.domain for spec in after.values() for route in spec.routes}
    for name, spec in before.items():
        for domain in sorted({route.domain for route in spec.routes} - kept):
            yield f"{name} no longer has the domain {domain}, so that site goes offline"


def _split_volumes(stack: Stack) -> Iterator[str]:
    """Warns of services that share a volume, but may run on different nodes.

    The scheduler keeps the services of a volume together, unless their own settings forbid that."""
    users: dict[str, dict[str, types.ServiceSpec]] = {}
    for spec in stack.services:
        for mount in _volume_mounts(spec):
            if binds(mount.volume.spec) and "{{" not in mount.source and not mode_name(spec).startswith("global"):
                users.setdefault(mount.source, {})[spec.name] = spec
    for volume, specs in users.items():
        constraints = {frozenset(spec.task.placement.constraints) for spec in specs.values()} - {frozenset()}
        if len(specs) > 1 and (len(constraints) > 1 or any(map(asks_to_spread, specs.values()))):
            yield (
                f"{' and '.join(specs)} share the volume {volume}, but their placement may put them on different "
                "nodes, where they see different files"
            )


def _ambiguous_names(stack: Stack, current: CurrentObjects) -> Iterator[str]:
    """Ambiguous names on shared networks. Tasks of a stack find its own `db`, but other tasks find that of every stack."""
    names = {network.id: network.spec.name for network in current.networks}
    taken = {
        (names.get(config.network, ""), alias)
        for service in current.by_name("service").values()
        if not stack.owns(service.spec)
        for config in service.spec.task.networks
        for alias in config.aliases
    }
    for network in sorted({name for kind, name in stack.external if kind == "network"}):
        ambiguous = {
            alias: spec.name
            for spec in stack.services
            for config in spec.task.networks
            for alias in config.aliases
            if config.network == network and (network, alias) in taken
        }
        if ambiguous:
            yield (
                f'services of other stacks on network "{network}" find more than one service as '
                f"{', '.join(ambiguous)}; they should use full names, such as {next(iter(ambiguous.values()))}"
            )


def notes(stack: Stack, current: CurrentObjects) -> Iterator[str]:
    yield from _bound_services(stack, current)
    yield from _undeclared_clusters(stack, current)


def _undeclared_clusters(stack: Stack, current: CurrentObjects) -> Iterator[str]:
    """Suggests the label for services that begin to look like members with this deployment."""
    stored = {name: each.spec for name, each in current.by_name("service").items() if stack.owns(each.spec)}
    before, after = by_host_name(stored.values()), by_host_name(stack.services)
    known = {name for name, spec in stored.items() if lookalikes(spec, before)}
    for spec in stack.services:
        names = [each.name for each in lookalikes(spec, after)]
        if names and known.isdisjoint(names):
            known.update(names)
            who = f"the replicas of {spec.name}" if len(names) == 1 else some_of(names)
            yield (
                f"{who} look like a cluster. If they replicate each other, add `{QUORUM_LABEL}: NAME` to their "
                "deploy.labels, so that planned work keeps their majority"
            )


def _bound_services(stack: Stack, current: CurrentObjects) -> Iterator[str]:
    """The new services that their volumes will bind to a node. Only the managers know whether the path of a cache does."""
    declared = {spec.name: spec for spec in (*(volume.spec for volume in current.volumes), *stack.volumes)}
    existing = current.by_name("service")
    for spec in stack.services:
        names = dict.fromkeys(
            mount.source
            for mount in _volume_mounts(spec)
            if binds(mount.volume.spec, declared.get(mount.source, types.VolumeSpec()))
            and not is_cache_path(mount.target)
        )
        if names and spec.name not in existing and not (is_job(spec) or mode_name(spec).startswith("global")):
            data = in_service(", ".join(names), spec.name)
            if _SLOT in data:
                yield f"each replica of {spec.name} stays on its first node, with its data: {data.replace(_SLOT, 'N')}"
            else:
                yield f"{spec.name} stays on the node where it first runs, with its data: {data}"


def _volume_mounts(spec: types.ServiceSpec) -> list[types.Mount]:
    return [mount for mount in spec.task.container.mounts if mount.type == types.MOUNT_TYPE_VOLUME and mount.source]
