"""Fills in the ids of the networks, volumes, secrets and configs that a spec names."""

from swarm.basics.errors import InvalidArgument, NotFound
from swarm.basics.names import PREDEFINED_NETWORKS
from swarm.specs.containers.secret_variables import bind_secrets
from swarm.specs.storage.volumes import DRIVER, plugin_of
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.lookup import find, find_network
from orchestrator.core.services.routes import resolve_route_secrets
from orchestrator.core.store import Snapshot, kinds


def _link_declared_volumes(snapshot: Snapshot, container: types.ContainerSpec) -> None:
    """Sets `Mount.declared` for each mount of a volume whose options the managers store. Raises InvalidArgument."""
    for mount in container.mounts:
        mount.ClearField("declared")
        if mount.type == types.MOUNT_TYPE_VOLUME and mount.source:
            volume = snapshot.table(kinds.VOLUME).by_name(mount.source)
            if volume is not None:
                check_volume_driver(mount, volume.spec)
                mount.declared.id, mount.declared.name = volume.id, volume.spec.name


def check_volume_driver(mount: types.Mount, declared: types.VolumeSpec) -> None:
    """Raises InvalidArgument if the mount names a volume plugin that differs from the one in the volume's stored spec.

    The stored spec overrides the mount, so the task would otherwise get other storage than it asked for."""
    if mount.source == declared.name and plugin_of(mount.volume.spec) not in ("", plugin_of(declared)):
        raise InvalidArgument(
            f'volume "{declared.name}" is declared with the driver {declared.driver or DRIVER}, but mounted with '
            f"{mount.volume.spec.driver}; leave the driver out of the mount, or give the volume another name"
        )


def with_object_ids(snapshot: Snapshot, spec: types.ServiceSpec) -> types.ServiceSpec:
    """A copy of `spec` that refers to networks and all other objects by id. Raises NotFound, InvalidArgument."""
    stored = types.ServiceSpec()
    stored.CopyFrom(spec)
    seen: set[str] = set()
    for attachment in stored.task.networks:
        if attachment.network in PREDEFINED_NETWORKS:
            continue
        try:
            network = find_network(snapshot, attachment.network)
        except NotFound:
            raise NotFound(
                f'service "{spec.name}": network "{attachment.network}" was not found; '
                f"create it with `swarmctl network create -d overlay {attachment.network}`"
            ) from None
        if network.spec.ingress:
            raise InvalidArgument(
                f'task.networks: service "{spec.name}" cannot be attached to "{network.spec.name}", the network of published '
                "ports; publish a port instead"
            )
        if network.id in seen:
            raise InvalidArgument(f'task.networks: service "{spec.name}" names network "{network.spec.name}" twice')
        seen.add(network.id)
        attachment.network = network.id
    _link_declared_volumes(snapshot, stored.task.container)
    bind_secrets(stored.task.container)  # a client may change `env` alone
    for variable in stored.task.container.secret_variables:
        if snapshot.table(kinds.SECRET).by_name(variable.name) is None:
            raise NotFound(
                f'service "{spec.name}": secret "{variable.name[:80]}" of the variable {variable.target} was not found; '
                "create it with `swarmctl secret create`"
            )
    for kind, reference in kinds.references_in_task_spec(stored.task):
        found = find(snapshot, kind, reference.id or reference.name)
        reference.id, reference.name = found.id, found.spec.name
    resolve_route_secrets(snapshot, stored)
    return stored
