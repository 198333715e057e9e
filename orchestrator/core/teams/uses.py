"""Lists the objects, services, images, ports and domains that a spec refers to. Each reference is a `Use`. Pure.

The module `references` checks these uses for a team, and the module `pushes` checks them for a Git push to a stack that no
team owns. Add a new kind of reference here, so that both check it.
"""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from swarm.basics.names import DEFAULT_NETWORK, STACK_LABEL
from swarm.specs.containers.secret_variables import secret_named
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.https.routes import route_secrets
from swarm.specs.networking.ports import port_key, span
from swarm.specs.templates import in_service
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import kinds


class Use(NamedTuple):
    """One thing that a spec names."""

    noun: str  # its kind, such as "secret" or "port"
    name: str  # as the spec has it; that may be an id
    part: Any = None  # the message in the spec, if that says more than the name
    limit: str = ""  # if the tasks get less than the whole object, as in "read-only"


def service_uses(spec: types.ServiceSpec) -> Iterator[Use]:
    yield from task_uses(spec)
    for dependency in spec.depends_on:
        yield Use("service", dependency.service, limit="as a dependency")
    for avoided in spec.task.placement.avoid:  # the rule also binds that service
        yield Use("service", avoided.service, limit="in a placement rule")
    for port in spec.ports:
        if port.published_port:
            protocol, number = port_key(port)
            yield Use(
                "port", f"{span(number, port.further_ports)}/{protocol}", port, port.host_ip and f"on {port.host_ip}"
            )
    for route in spec.routes:
        yield Use("domain", route.domain, route)
    for secret in route_secrets(spec.routes):
        yield Use("secret", secret.name, secret, "for a route")
    for entry in spec.clone.env:  # an administrator may make the clone
        if name := secret_named(entry.partition("=")[2]):
            yield Use("secret", name, types.FileReference(name=name), "for clones")


def task_uses(spec: types.ServiceSpec) -> Iterator[Use]:
    task = spec.task
    yield from network_uses(task)
    for container in containers_of(task):
        for kind, reference in kinds.references_in_task_spec(types.TaskSpec(container=container)):
            yield Use(kind.name, reference.name, reference)
        yield from label_uses(container.labels)
        for mount in container.mounts:
            if mount.type != types.MOUNT_TYPE_VOLUME:
                continue
            if mount.source:  # other placeholders can only follow the owner's prefix
                yield Use("volume", in_service(mount.source, spec.name), limit="read-only" if mount.read_only else "")
            yield from volume_uses(mount.volume.spec)
        yield Use("image", container.image or task.container.image, container)


def network_uses(task: types.TaskSpec) -> Iterator[Use]:
    for attachment in task.networks or [types.NetworkAttachmentConfig(network=DEFAULT_NETWORK)]:
        yield Use("network", attachment.network, attachment)


def volume_uses(spec: types.VolumeSpec) -> Iterator[Use]:
    if spec.backups.secret:
        yield Use("secret", spec.backups.secret, limit="for backups")


def label_uses(labels: Mapping[str, str]) -> Iterator[Use]:
    if STACK_LABEL in labels:
        yield Use("stack", labels[STACK_LABEL])
