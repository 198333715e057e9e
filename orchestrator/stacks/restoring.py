"""The stack to which a rollback returns.

As for a single service, a rollback never removes or changes a guard (`basic-auth`, `allow`). A route that returns has the
guards that it had last. A secret with users keeps its newest content, so that a removed user stays removed.

It also takes no volume with files from its path, because the data of the later release is there.
"""

from collections.abc import Collection, Iterable, Sequence
from copy import deepcopy
from pathlib import PurePosixPath

from swarm.basics.names import GAPS_LABEL, PROJECT_PATHS_LABEL
from swarm.specs.https.guards import Prefix, RouteTable, changed_guards, has_guards_of, prefix_of, with_guards_of
from swarm.specs.https.routes import match_labels
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.volumes import volume_mounts
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import MOUNT_TYPE_TMPFS, ContainerSpec, Mount, ServiceSpec

from orchestrator.stacks.guards import placeholder
from orchestrator.stacks.model import CurrentObjects, Stack


def restored_stack(target: Stack, history: Sequence[Stack], current: CurrentObjects) -> tuple[Stack, list[Prefix]]:
    """The stack that a rollback to `target` deploys.

    `history` has all releases of the stack, oldest first, and then its current state.

    Also returns the requests that keep guards which `target` lacks."""
    stack, running = deepcopy(target), {name: each.spec for name, each in current.by_name("service").items()}
    for spec in stack.services:
        if spec.name in running:  # another value would replace tasks, and start scheduled jobs
            spec.task.force_update = running[spec.name].task.force_update
            for label in (PROJECT_PATHS_LABEL, GAPS_LABEL):  # the releases of earlier versions lack these records
                if record := running[spec.name].labels.get(label):
                    spec.labels.setdefault(label, record)
    for network in stack.networks:
        if stored := current.by_name("network").get(network.name):
            network.attachable = stored.spec.attachable  # standalone containers may use it by now
    kept = [*_keep_guards(stack, history, _table(running.values())), *_keep_routes(stack, running)]
    users = {route.basic_auth.name for each in (stack, *history) for spec in each.services for route in spec.routes}
    needed = {secret.name for secret in stack.secrets} | {
        route.basic_auth.name for spec in stack.services for route in spec.routes
    }
    newest = {secret.name: secret for each in history for secret in each.secrets if secret.name in users & needed}
    stack.secrets = list(({secret.name: secret for secret in stack.secrets} | newest).values())
    return stack, kept


def keep_volumes(stack: Stack, served: Stack, unwritten: Collection[str] = ()) -> list[str]:
    """Gives the services of `stack` the volumes that they have in `served` and would lose. Returns a warning for each.

    The `unwritten` ones give way to the earlier volumes."""
    later = {spec.name: spec for spec in served.services}
    users: dict[tuple[str, str, str], list[str]] = {}
    for spec in stack.services:
        if spec.name not in later:
            continue
        known = {mount.target: mount.source for mount in volume_mounts(spec.task)}
        for mount in volume_mounts(later[spec.name].task):
            if mount.source not in (*known.values(), *unwritten):
                _replace_mount(spec.task.container, mount)
                for used in (used for step in spec.task.pre_start for used in step.mounts):
                    used.source = mount.source if used.source == known.get(mount.target) else used.source
                users.setdefault((mount.source, mount.target, known.get(mount.target, "")), []).append(spec.name)
    return [
        f"the rollback keeps the volume {volume} at {target} of {' and '.join(names)}"
        + (f";\n  the earlier data is in {earlier}; to return to it, deploy files that name it" if earlier else "")
        for (volume, target, earlier), names in users.items()
    ]


def _replace_mount(container: ContainerSpec, mount: Mount) -> None:
    target = PurePosixPath(mount.target)
    for old in [each for each in container.mounts if PurePosixPath(each.target) == target]:
        is_copy = old.type == MOUNT_TYPE_TMPFS and old.read_only  # of project files, which would hide the data
        container.mounts.remove(old)
        if not is_copy:
            continue
        for files in (container.secrets, container.configs):
            for file in [each for each in files if target in PurePosixPath(each.target).parents]:
                files.remove(file)
    container.mounts.append(mount)


def _keep_guards(stack: Stack, history: Sequence[Stack], table: RouteTable) -> list[Prefix]:
    last = {
        prefix_of(route): route
        for each in history
        for spec in each.services
        for route in spec.routes
        if not route.redirect
    }
    kept = []
    for spec in stack.services:
        for route in spec.routes:
            if route.redirect:
                continue
            prefix = prefix_of(route)
            guarded = with_guards_of(with_guards_of(route, last.get(prefix, route)), table.serving(prefix) or Route())
            if guarded.basic_auth.name:
                guarded.basic_auth.id = ""  # the newest users
            if not has_guards_of(route, guarded):
                kept.append(prefix)
            route.CopyFrom(guarded)
        match_labels(spec.routes)
    return kept


def _keep_routes(stack: Stack, running: dict[str, ServiceSpec]) -> list[Prefix]:
    """Keeps the guarded routes whose requests would otherwise fall to a wider route with other guards."""
    others, before = [spec for spec in running.values() if not stack.owns(spec)], _table(running.values())
    kept = []
    while exposed := next(changed_guards(before, _table([*others, *stack.services])), None):
        prefix, guarded, _ = exposed
        owner = next(spec for spec in running.values() if guarded in spec.routes)
        candidates = [spec for spec in stack.services if not is_job(spec)]
        holder = max(candidates, key=lambda spec: (spec.name == owner.name, bool(spec.routes)), default=None)
        if holder is None:
            stack.services.append(deepcopy(owner))
        else:
            holder.routes.append(placeholder(running.get(holder.name, ServiceSpec()), prefix, guarded, lasts=True))
        kept.append(prefix)
    return kept


def _table(specs: Iterable[ServiceSpec]) -> RouteTable:
    return RouteTable(route for spec in specs for route in spec.routes)
