"""`swarmctl stack deploy`."""

from __future__ import annotations

import math
import os
import secrets
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from swarm.errors import AlreadyExists, DeadlineExceeded, FailedPrecondition, InvalidArgument, NotFound
from swarm.names import STACK_LABEL
from swarm.rpc.messages import packed, unpacked
from swarm.specs.files import keyed_digest
from swarm.specs.modes import mode_name
from swarm.specs.references import parse_image_reference
from swarm.specs.volumes import binds
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types

from orchestrator.cli import output, progress
from orchestrator.cli.commands.image_build import build_image
from orchestrator.cli.commands.images import has_own_registry
from orchestrator.cli.commands.services import network_names
from orchestrator.cli.commands.stack_removal import begin_removal, files_of, networks_of, remove_rest, remove_services
from orchestrator.cli.commands.stacks import (
    LOCAL_FILES,
    FileFlags,
    StackName,
    read_project,
    tell,
)
from orchestrator.cli.invocation import for_each, listed, retry_conflicts, session
from orchestrator.cli.lazy import takes
from orchestrator.cli.own_logins import service_login
from orchestrator.cli.service_changes import change_service
from orchestrator.cli.session import Session
from orchestrator.cli.text_files import read_text_if_there
from orchestrator.cli.waiting import RESOLVE_TIMEOUT, WaitFlags, show_warnings, wait_seconds
from orchestrator.compose.converting import Build, Stack, converted
from orchestrator.compose.handover import held_by_leftovers, in_turn
from orchestrator.compose.nodes import Problems

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.cli.caller import Caller

CHECKS_STACKS = 4  # the feature level since which managers can check a stack
CHECK_TIMEOUT = 30.0  # seconds; the managers ask the nodes about published ports
BUILT = "com.docker.stack.built"  # label with the id of an image that is in no registry


@dataclass
class DeployFlags(FileFlags, WaitFlags):
    """The flags of `deploy`."""

    prune: Annotated[
        bool, typer.Option("--prune", help="Remove what the stack has and the files do not name; never volumes")
    ] = False
    no_build: Annotated[bool, typer.Option("--no-build", help="Use images that were built before")] = False
    resolve_image: Annotated[
        str,
        typer.Option(
            "--resolve-image",
            metavar="always|changed|never",
            help="When to ask the registry what a tag means: always, if the text changed, or never",
        ),
    ] = "always"
    with_registry_auth: Annotated[
        bool,
        typer.Option("--with-registry-auth", help="Nodes pull the images with your own logins for their registries"),
    ] = False

    def __post_init__(self) -> None:
        if self.resolve_image not in ("always", "changed", "never"):
            raise typer.BadParameter(
                f"{self.resolve_image!r} is not always, changed or never", param_hint="'--resolve-image'"
            )


@takes(DeployFlags)
def deploy(context: typer.Context, name: StackName, *, options: DeployFlags) -> None:
    """Create a stack, or change what differs from its Compose files.

    A service starts when those that it depends on run and are healthy.
    """
    seconds, problems = wait_seconds(options), Problems()
    try:
        stack = converted(read_project(options, problems, name), os.environ, LOCAL_FILES, problems)
    finally:
        tell(problems)
    if not (stack.services or stack.networks or stack.secrets or stack.configs):
        raise InvalidArgument(
            "the files name nothing to deploy; if their services have profiles, choose one with --profile"
        )
    made = session(context)
    managers = made.control()
    found = _examined(managers, stack, prune=options.prune)
    _check(managers, stack, found)
    _warn_of_shared_names(managers, stack, found.others)
    built = _build(made, stack.builds, quiet=options.quiet) if stack.builds and not options.no_build else {}
    resolving = {spec.name: _note_build(spec, built, options.resolve_image) for spec in stack.services}
    images = {spec.name: spec.task.container.image for spec in stack.services if options.with_registry_auth}
    logins = {name: service_login(managers, image) for name, image in images.items()}
    _check_images(managers, stack, resolving, found.services)
    # Builds and registries take minutes, and others may deploy meanwhile. So look again, each time that somebody was quicker.
    running = retry_conflicts(lambda: _put_all(managers, stack, resolving, logins, prune=options.prune), AlreadyExists)
    _tell_bound(managers, stack, {service.spec.name for service in found.services})
    deadline = None if seconds is None else time.monotonic() + seconds

    def wait(one: str) -> None:
        left = None if deadline is None else math.ceil(deadline - time.monotonic())
        if left is not None and left <= 0:
            raise DeadlineExceeded(
                f"the time is up, and service {one} was not waited for; it goes on in the background"
            )
        progress.wait(managers, running[one], quiet=options.quiet, timeout=left)

    if not options.detach:
        for_each(running, wait)
    if options.prune:
        kept: list[Any] = [*stack.services, *stack.networks, *stack.secrets, *stack.configs]
        names = {spec.name for spec in kept}
        remove_rest(managers, name, names, begin_removal(managers, name, names))


@dataclass(frozen=True)
class _Found:
    """What is in the swarm before the stack is deployed."""

    services: Sequence[types.Service]  # of the stack
    others: Sequence[types.Service]
    missing_networks: Sequence[types.NetworkSpec]
    leftovers: Collection[str]  # services to remove first, because they hold ports that the stack needs


def _examined(managers: Caller[ControlStub], stack: Stack, *, prune: bool) -> _Found:
    """Raises a SwarmError if the swarm is not as the stack needs it."""
    pages = listed(managers, lambda stub: stub.ListServices)
    everyone = [summary.service for page in pages for summary in page.services if not summary.service.removing]
    own = [service for service in everyone if service.spec.labels.get(STACK_LABEL) == stack.name]
    _check_volumes(stack, own)
    _check_modes(stack, own)
    leftovers = held_by_leftovers(stack.name, stack.services, [service.spec for service in everyone], prune=prune)
    others = [service for service in everyone if service not in own]
    return _Found(own, others, _missing_networks(managers, stack), leftovers)


def _check(managers: Caller[ControlStub], stack: Stack, found: _Found) -> None:
    """Raises FailedPrecondition with everything that the managers would refuse."""
    gone = [service.id for service in found.services if service.spec.name in found.leftovers]
    answer = checked_stack(managers, stack, found.missing_networks, gone, [one.spec for one in found.services])
    if answer is not None and answer.problems:
        raise FailedPrecondition("\n".join([*answer.problems, "Nothing was deployed."]))


def checked_stack(
    managers: Caller[ControlStub],
    stack: Stack,
    networks: Iterable[types.NetworkSpec],
    removed: Iterable[str] = (),
    present: Sequence[types.ServiceSpec] = (),
) -> control.CheckStackResponse | None:
    """What the managers say about the stack before it is deployed. None if older ones cannot tell."""
    cluster = managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster
    if cluster.feature_level < CHECKS_STACKS:
        return None
    request = control.CheckStackRequest(removed=removed, networks=networks, key=secrets.token_bytes(32))
    for kind, files in (("secret", stack.secrets), ("config", stack.configs)):
        for file in files:
            digest = keyed_digest(request.key, file.data)
            sent = request.files.add(kind=kind, spec=file, size=len(file.data), digest=digest)
            sent.spec.ClearField("data")
    request.services.extend(in_turn(stack.services, present))
    return managers.call(lambda stub: stub.CheckStack, request, timeout=CHECK_TIMEOUT)


def _check_volumes(stack: Stack, services: Iterable[types.Service]) -> None:
    """Raises FailedPrecondition if the files give an existing volume other options."""
    present = {
        mount.source: mount.volume.spec.options
        for service in services
        for mount in service.spec.task.container.mounts
        if mount.type == types.MOUNT_TYPE_VOLUME and mount.source
    }
    for spec in stack.services:
        for mount in spec.task.container.mounts:
            if mount.source in present and mount.volume.spec.options != present[mount.source]:
                raise FailedPrecondition(
                    f'volume "{mount.source}" keeps the driver_opts that it was made with; give the new one another name'
                )


def _check_modes(stack: Stack, services: Iterable[types.Service]) -> None:
    """Raises FailedPrecondition if a service would have another mode, which cannot change."""
    present = {service.spec.name: mode_name(service.spec) for service in services}
    for spec in stack.services:
        if mode_name(spec) != present.get(spec.name, mode_name(spec)):
            raise FailedPrecondition(
                f'service "{spec.name}" is {present[spec.name]} and cannot become {mode_name(spec)}; '
                f"remove it first (`swarmctl service rm {spec.name}`)"
            )


def _tell_bound(managers: Caller[ControlStub], stack: Stack, present: Collection[str]) -> None:
    """Says which new services have volumes that bind them to a node."""
    used = {
        spec.name: [
            mount for mount in spec.task.container.mounts if mount.type == types.MOUNT_TYPE_VOLUME and mount.source
        ]
        for spec in stack.services
        if spec.name not in present and not mode_name(spec).startswith("global")
    }
    if not any(used.values()):
        return
    declared = {volume.spec.name: volume.spec for volume in files_of(managers, "volume")}
    for service, mounts in used.items():
        names = {
            mount.source: None
            for mount in mounts
            if binds(mount.volume.spec, declared.get(mount.source, types.VolumeSpec()))
        }
        if names:
            output.note(f"{service} stays on the node where it first runs, with its data: {', '.join(names)}")


def _warn_of_shared_names(managers: Caller[ControlStub], stack: Stack, others: Iterable[types.Service]) -> None:
    """Tasks of a stack find its own `db`. But others on the same network find that of every stack under this name."""
    shared = {name for kind, name in stack.external if kind == "network"}
    if not shared:
        return
    names = network_names(managers)
    taken = {
        (names.get(config.network, ""), alias)
        for service in others
        for config in service.spec.task.networks
        for alias in config.aliases
    }
    for network in sorted(shared):
        ambiguous = {
            alias: spec.name
            for spec in stack.services
            for config in spec.task.networks
            for alias in config.aliases
            if config.network == network and (network, alias) in taken
        }
        if ambiguous:
            output.note(
                f'Warning: services of other stacks on network "{network}" find more than one service as '
                f"{', '.join(ambiguous)}; they should use whole names, as {next(iter(ambiguous.values()))}"
            )


def _build(made: Session, builds: Iterable[Build], *, quiet: bool) -> Mapping[str, str]:
    """Builds images and sends them where all nodes can fetch them. Returns the id of each image that stays here, and "" for the
    others."""
    own_registry, built = has_own_registry(made), {}
    for build in builds:
        push = own_registry or bool(parse_image_reference(build.image).domain)
        if not push:
            output.note(
                f"Warning: {build.image} stays on this host, because its name has no registry and the swarm has none of its "
                "own (`swarmctl swarm update --default-registry`)"
            )
        output.line(f"Building {build.image}")
        file, text = _build_file(build)
        wanted = node.BuildRequest.Options(
            tags=[build.image, *build.tags],
            file=file,
            build_args=build.arguments,
            target=build.target,
            no_cache=build.no_cache,
            push=push,
        )
        id_ = build_image(made, build.context, wanted, text=text, quiet=quiet)
        built[build.image] = "" if push else id_
    return built


def _build_file(build: Build) -> tuple[str, str]:
    """The path of the Dockerfile, or its text if it is not in the context. Raises NotFound."""
    if not build.dockerfile:
        return "", build.text
    path = os.path.normpath(Path(build.context, build.dockerfile))
    text = read_text_if_there(path)
    if text is None:
        raise NotFound(f"{path}, which should build {build.image}, is not there")
    return (path, "") if Path(path).is_relative_to(build.context) else ("", text)


def _note_build(spec: types.ServiceSpec, built: Mapping[str, str], resolve: str) -> str:
    """How to resolve a service's image: the tag of a new image is looked up. If the image is in no registry, a label of the
    containers changes instead, so that the tasks are replaced."""
    image = spec.task.container.image
    if not built.get(image):
        return "always" if image in built else resolve
    spec.task.container.labels[BUILT] = built[image]
    return "never"


def _check_images(
    managers: Caller[ControlStub], stack: Stack, resolving: Mapping[str, str], present: Iterable[types.Service]
) -> None:
    """Raises NotFound if registries lack images of the stack. `resolving`: see the flag --resolve-image, for each service."""
    used = {service.spec.name: service.spec.task.container.image for service in present}
    images = {
        spec.task.container.image
        for spec in stack.services
        if resolving[spec.name] == "always"
        or (resolving[spec.name] == "changed" and spec.task.container.image != used.get(spec.name))
    }
    if not images:
        return
    request = control.CheckImagesRequest(images=sorted(images))
    missing = managers.call(lambda stub: stub.CheckImages, request, timeout=RESOLVE_TIMEOUT).missing
    if missing:
        raise NotFound("\n".join([*missing, "Nothing was deployed."]))


def _missing_networks(managers: Caller[ControlStub], stack: Stack) -> list[types.NetworkSpec]:
    """The networks to create. Raises NotFound, FailedPrecondition if something else that the stack needs is not there."""
    present = {network.spec.name: network.spec for network in networks_of(managers)}
    missing = []
    for kind, name in stack.external:
        if name not in (present if kind == "network" else {one.spec.name for one in files_of(managers, kind)}):
            missing.append(
                f'{kind} "{name}" is external, and it is not there; create it first (`swarmctl {kind} create`)'
            )
    if missing:
        raise NotFound("\n".join(missing))
    for spec in stack.networks:
        if spec.name in present and (difference := network_difference(spec, present[spec.name])):
            raise FailedPrecondition(difference)
    return [spec for spec in stack.networks if spec.name not in present]


def network_difference(spec: types.NetworkSpec, present: types.NetworkSpec) -> str:
    """Says why a network of the swarm is not the one that the files describe. Empty if it is."""
    if spec.labels[STACK_LABEL] != present.labels.get(STACK_LABEL):
        return f'network "{spec.name}" exists already, and this stack did not make it; write external: true to use it'
    fields = [
        field.name for field in spec.DESCRIPTOR.fields if getattr(spec, field.name) != getattr(present, field.name)
    ]
    if not fields:
        return ""
    return (
        f'network "{spec.name}" has another {" and ".join(fields)} than the files say, and networks cannot change; '
        "remove the stack first, or name another network"
    )


def _put_all(
    managers: Caller[ControlStub],
    stack: Stack,
    resolving: Mapping[str, str],
    logins: Mapping[str, types.LoginSpec | None],
    *,
    prune: bool,
) -> dict[str, types.Service]:
    """Creates and changes what differs from the files. Raises AlreadyExists or Conflict if somebody else was quicker."""
    found = _examined(managers, stack, prune=prune)
    present = {service.spec.name: service for service in found.services}
    for network in found.missing_networks:
        managers.call(lambda stub: stub.CreateNetwork, control.CreateNetworkRequest(spec=network))
        output.line(f"Creating network {network.name}")
    for kind, files in (("volume", stack.volumes), ("secret", stack.secrets), ("config", stack.configs)):
        present_files = {one.spec.name: one for one in files_of(managers, kind)}
        for file in files:
            _put_object(managers, kind, file, present_files.get(file.name))
    remove_services(managers, [service for service in found.services if service.spec.name in found.leftovers])
    return {
        spec.name: _put_service(managers, spec, present.get(spec.name), resolving[spec.name], logins.get(spec.name))
        for spec in in_turn(stack.services, [service.spec for service in found.services])
    }


def _put_object(managers: Caller[ControlStub], kind: str, spec: Any, present: Any) -> None:
    """Creates or changes a volume, secret or config. The managers make a new version if the content of a file is new."""
    if present is None:
        request = control.CreateObjectRequest(kind=kind, spec=packed(spec))
        managers.call(lambda stub: stub.CreateObject, request)
        output.line(f"Creating {kind} {spec.name}")
        return
    if kind == "volume" and present.spec.backups.target and not spec.backups.target:
        spec.backups.CopyFrom(present.spec.backups)  # backups end only if somebody says so
    update = control.UpdateObjectRequest(
        kind=kind, reference=present.id, spec=packed(spec), version=present.meta.version
    )
    changed: Any = unpacked(managers.call(lambda stub: stub.UpdateObject, update).object)
    if (changed.id, changed.meta.version) != (present.id, present.meta.version):
        output.line(f"Updating {kind} {spec.name}")


def _put_service(
    managers: Caller[ControlStub],
    spec: types.ServiceSpec,
    present: types.Service | None,
    resolve: str,
    login: types.LoginSpec | None,
) -> types.Service:
    """Creates a service, or changes it if it differs. `resolve`: see the flag. `login`: for the image's registry."""
    if present is None:
        request = control.CreateServiceRequest(spec=spec, no_resolve_image=resolve == "never", login=login)
        created = managers.call(lambda stub: stub.CreateService, request, timeout=RESOLVE_TIMEOUT)
        output.line(f"Creating service {spec.name}")
        show_warnings(created.warnings)
        return created.service

    def change(stored: types.ServiceSpec) -> types.ServiceSpec:
        return as_stored(spec, stored, same_digest=resolve != "always")

    before, answer = change_service(managers, present.id, change, no_resolve_image=resolve == "never", login=login)
    is_changed = answer.service.meta.version != before.meta.version
    output.line(f"Updating service {spec.name}" if is_changed else f"Service {spec.name} is up to date")
    return answer.service


def as_stored(spec: types.ServiceSpec, stored: types.ServiceSpec, *, same_digest: bool = True) -> types.ServiceSpec:
    """Completes a spec with settings that Compose files lack. `same_digest`: the same tag still means the same image."""
    made = types.ServiceSpec()
    made.CopyFrom(spec)
    made.task.force_update = stored.task.force_update
    old, new = stored.task.container, made.task.container
    if new.image == old.image and same_digest:
        new.image_digest = old.image_digest
        made.task.placement.platforms.extend(stored.task.placement.platforms)
    if new.image == old.image and BUILT in old.labels and BUILT not in new.labels:
        new.labels[BUILT] = old.labels[BUILT]  # it was not built this time
    return made
