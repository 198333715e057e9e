"""Checks and stores the options of a deployment for clones, expiry and rehearsals. Pure.

A *clone* (`--data-from`) is an isolated stack that starts with the data of another stack. A stack with `--expires` is
removed after that time. A *rehearsal* (`--rehearse`) tries a release on a clone before production gets it.
"""

import posixpath
from collections.abc import Iterator, Sequence
from copy import deepcopy
from dataclasses import replace

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from swarm.basics.ids import IdSource
from swarm.basics.names import STACK_LABEL
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.storage.volumes import plugin_of, volume_mounts
from swarm.specs.syntax.checks import in_field
from swarm.specs.teams.egress import is_open, parse_destination
from swarm.specs.templates import in_service
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.control_pb2 import DeployStackRequest
from swarm.v1.types_pb2 import MOUNT_TYPE_BIND, ServiceSpec, VolumeSpec

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.queries.team_rules import team_limits_for
from orchestrator.core.store import Change, Snapshot, copy_of, kinds
from orchestrator.core.store.states import is_serving
from orchestrator.features.delivery.clones import images
from orchestrator.features.delivery.clones.volumes import check_stack_name_unused, plan_clone_volumes
from orchestrator.features.delivery.releases import recipes
from orchestrator.features.delivery.releases.contents import current_objects
from orchestrator.features.delivery.releases.history import ReleaseHistory, changes_to_save_stack
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.releases.policy import rehearsal_spec, schedule_backup_test
from orchestrator.stacks.isolation import isolated, own_name, project_path
from orchestrator.stacks.model import Stack
from orchestrator.validation.rehearsals import ANYWHERE, check_backups, check_destinations, check_schedule, check_size


def check_and_isolate_stack(snapshot: Snapshot, request: DeployStackRequest, stack: Stack) -> tuple[Stack, list[str]]:
    """Checks the deployment's options.

    Returns the stack to deploy, isolated if it is a clone, and warnings. Raises SwarmError."""
    _check_options(snapshot, with_policy_defaults(snapshot, request), stack)
    stored = stored_stack_or_empty(snapshot, stack.name)
    clone = stored.copy if stored.HasField("copy") else request.copy
    if clone.source:
        return isolated(stack, stack.name, clone, current_objects(snapshot))
    if request.HasField("expires") or stored.HasField("expires_at"):
        stack = _with_full_volume_names(stack)
        _check_writes_only_own_volumes(stack)
        _check_writes_no_storage_of_other_stacks(snapshot, stack)
    return stack, []


def with_policy_defaults(snapshot: Snapshot, request: DeployStackRequest) -> DeployStackRequest:
    """Returns a copy of the request in which the release policy (`x-release`) supplies the options that no flag sets.

    The policy comes from the deployed files, or else from the stored stack."""
    options, stored = deepcopy(request), stored_stack_or_empty(snapshot, request.name)
    if request.copy.source or stored.copy.source or request.HasField("expires") or stored.HasField("expires_at"):
        # A preview has the files of production, but neither its visitors, its backups nor its egress.
        options.ClearField("policy")
        policy = stacks.ReleasePolicy(checks=request.policy.checks)
    else:
        policy = request.policy if request.HasField("policy") else stored.policy
    if options.HasField("rehearse") or (policy.rehearse and not options.no_rehearsal):
        options.rehearse.CopyFrom(rehearsal_spec(policy, options.rehearse))
        options.rehearse.leaves_data |= options.leaves_data
    if options.scheduled.cron:
        options.scheduled.spec.CopyFrom(rehearsal_spec(policy, options.scheduled.spec))
    if options.HasField("scheduled") and options.policy.prove_backups:
        options.policy.prove_backups = ""
    return options


def is_stack_in_use(snapshot: Snapshot, name: str, now: float, ids: IdSource) -> bool:
    """Whether the stack has services and a successful release, or clients can reach a task through a route or published port.

    A deployment is rehearsed only if its stack is in use."""
    history, services = ReleaseHistory(snapshot, name, ids), services_of(snapshot, name)
    history.record_manual_changes(now)
    if services and history.last_stack_that_ran().services:
        return True
    entrances = (each for each in services if each.spec.routes or each.spec.ports)
    return any(is_serving(task) for each in entrances for task in snapshot.tasks_except_on_silent_nodes(each.id))


def store_stack_settings(
    snapshot: Snapshot, request: DeployStackRequest, stack: Stack, options: ReleaseOptions, now: float, *, ids: IdSource
) -> tuple[list[Change], ReleaseOptions]:
    """Returns the changes that store the settings of the stack itself, which no rollback undoes.

    The settings are the source of its data (`--data-from`), its expiry, the schedule of its backup test, and the list of
    images that were built for it.

    Also returns `options` with more report lines and warnings. Raises SwarmError."""
    _check_options(snapshot, request, stack)
    name, stored = stack.name, stored_stack_or_empty(snapshot, stack.name)
    new = copy_of(stored)
    recipes.record_build_inputs(snapshot, new, request.recipes, stack.services)
    if request.HasField("copy") and not stored.HasField("copy"):
        asked = request.copy
        new.copy.CopyFrom(stacks.StackCopy(source=asked.source, from_backups=asked.from_backups, egress=asked.egress))
        warnings = plan_clone_volumes(snapshot, name, new.copy, stack.services, is_member=bool(options.team))
        options = replace(options, warnings=[*options.warnings, *warnings])
    elif request.HasField("copy"):
        line = f"Stack {name} exists already, so its data is not copied again; for fresh data, remove the stack first"
        options = replace(options, steps=[*options.steps, line])
    if request.HasField("expires"):
        new.expires_at.CopyFrom(timestamp(now + seconds_of(request.expires)))
    if new.HasField("copy") or new.HasField("expires_at"):
        new.spec.name = name
        images.record_built_images(snapshot, new, stack.services, request.built)
    if request.HasField("scheduled") and new.policy.prove_backups:
        new.policy.prove_backups = ""  # until the files are deployed without the flag
    if request.scheduled.cron:
        schedule_backup_test(new, request.scheduled, options.team, now)
    elif request.HasField("scheduled"):
        new.ClearField("scheduled")
    return changes_to_save_stack(snapshot, name, new, ids), options


def _check_options(snapshot: Snapshot, request: DeployStackRequest, stack: Stack) -> None:
    name, stored = stack.name, stored_stack_or_empty(snapshot, stack.name)
    if stored.removing or stored.copy.error:
        raise FailedPrecondition(
            f'stack "{name}" is being removed; deploy again when it is gone, or choose another name'
        )
    if stored.copy.rehearsal_id:
        raise FailedPrecondition(f'stack "{name}" is the temporary clone of a rehearsal; choose another name')
    if request.HasField("copy"):
        _check_clone_options(snapshot, name, request.copy, stored)
    if request.HasField("expires"):
        if seconds_of(request.expires) <= 0:
            raise InvalidArgument("--expires must be a duration of more than 0, such as 2h")
        if not (stored.HasField("expires_at") or stored.HasField("copy")):
            check_stack_name_unused(snapshot, name)
    _check_rehearsal_options(snapshot, request, stack)


def _check_rehearsal_options(snapshot: Snapshot, request: DeployStackRequest, stack: Stack) -> None:
    name = stack.name
    if cron := request.scheduled.cron or request.policy.prove_backups:
        check_schedule(cron)
        check_backups(name, stack.services, _declared_and_mounted_volume_specs(snapshot, stack))
    services = {spec.name for spec in stack.services}
    running = {service.spec.name for service in services_of(snapshot, name)}
    for spec in (request.rehearse, request.scheduled.spec, rehearsal_spec(request.policy)):
        _check_egress(snapshot, name, spec.egress)
        check_size(spec)
        if (spec.check_service or spec.check_command) and f"{name}_{spec.check_service}" not in services:
            raise NotFound(f'--rehearse-check: the Compose files have no service "{spec.check_service[:80]}"')
        for check in spec.checks:
            if f"{name}_{check.service}" not in services | running:
                raise NotFound(f'x-release.checks: stack "{name}" has no service "{check.service[:80]}"')


def _declared_and_mounted_volume_specs(snapshot: Snapshot, stack: Stack) -> list[VolumeSpec]:
    mounted = {mount.source for spec in stack.services for mount in volume_mounts(spec.task)}
    return [*stack.volumes, *(each.spec for each in snapshot.table(kinds.VOLUME) if each.spec.name in mounted)]


def _check_clone_options(snapshot: Snapshot, name: str, clone: stacks.StackCopy, stored: stacks.Stack) -> None:
    _check_egress(snapshot, name, clone.egress)
    if stored.HasField("copy"):
        if stored.copy.source != clone.source or set(stored.copy.egress) != set(clone.egress):
            raise AlreadyExists(
                f'stack "{name}" is a clone of "{stored.copy.source}" and may connect to '
                f"{', '.join(stored.copy.egress) or 'nothing'}; "
                "to change --data-from or --allow-egress, remove the stack first"
            )
        return
    if not clone.source or not services_of(snapshot, clone.source):
        raise NotFound(f'--data-from: nothing found in stack "{clone.source[:80]}"; `swarmctl stack ls` lists them')
    check_stack_name_unused(snapshot, name)


def _check_egress(snapshot: Snapshot, name: str, destinations: Sequence[str]) -> None:
    with in_field("allow-egress"):
        check_destinations(destinations)
    for text in destinations:
        if text == ANYWHERE:
            continue
        subnet, port = parse_destination(text)
        if subnet is None or not is_open(team_limits_for(snapshot, name).egress, subnet, port):
            raise PermissionDenied(
                f'allow-egress: {text} includes addresses or ports that the team of stack "{name}" may not connect to; '
                "narrow it, or ask an administrator"
            )


def _with_full_volume_names(stack: Stack) -> Stack:
    """Returns a copy of the stack in which the volume for each `./path` mount begins with the whole stack name.

    By default, a long stack name is shortened in that volume's name. But when a stack expires, only the volumes whose
    names begin with `STACK_` are removed."""
    stack = deepcopy(stack)
    containers = [each for spec in stack.services for each in containers_of(spec.task)]
    for container in containers:
        for mount in container.mounts:
            is_of_path = project_path(mount.source) and stack.name.startswith(mount.source.rpartition("_")[0])
            if is_of_path and mount.volume.spec.labels.get(STACK_LABEL) == stack.name:
                mount.source = own_name(stack.name, "", mount.source)
    return stack


def _check_writes_only_own_volumes(stack: Stack) -> None:
    """Raises FailedPrecondition if the stack writes to a volume that is not its own.

    A stack that expires must not write to the data of other stacks, and its own volumes are removed with it."""
    for spec in stack.services:
        for mount in volume_mounts(spec.task):
            if mount.read_only:
                continue
            if not in_service(mount.source, spec.name).startswith(f"{stack.name}_"):
                raise FailedPrecondition(
                    f'stack "{stack.name}" expires, so it may write only to volumes of its own, and not to '
                    f'"{mount.source}"; remove `name:` or `external:`, or copy the volume with --data-from'
                )


def _check_writes_no_storage_of_other_stacks(snapshot: Snapshot, stack: Stack) -> None:
    """Raises FailedPrecondition if the stack writes to a host path or network share of another stack.

    A stack that expires is often deployed from production's Compose files, so it names production's host paths and
    shares."""
    others = (each.spec for each in snapshot.services if not each.spec.name.startswith(f"{stack.name}_"))
    taken = {place for spec in others for place, _ in _writable_external_storage(spec)}
    for spec in stack.services:
        for place, source in _writable_external_storage(spec):
            if place in taken:
                raise FailedPrecondition(
                    f'stack "{stack.name}" expires, so it may not write to "{source}", where another stack keeps files; '
                    "mount it read-only, use a named volume without `driver_opts`, or deploy a clone with --data-from"
                )


def _writable_external_storage(spec: ServiceSpec) -> Iterator[tuple[object, str]]:
    """Yields a pair for each host path, network share or plugin volume that the service mounts writable.

    The pair has a key that is equal for all mounts of the same storage, and the mount's source."""
    mounts = (mount for container in containers_of(spec.task) for mount in container.mounts if not mount.read_only)
    for mount in mounts:
        volume = mount.volume.spec
        device = volume.options.get("device", "")
        if mount.type == MOUNT_TYPE_BIND:
            yield posixpath.normpath(mount.source), mount.source
        elif plugin_of(volume) and volume.options:
            yield (plugin_of(volume), *sorted(volume.options.items())), mount.source
        elif "/" in device:
            yield posixpath.normpath(device), mount.source
