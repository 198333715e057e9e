"""The checks of a service that need no store, so that the managers and `stack config` can both make them."""

from collections.abc import Iterable, Iterator

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import capability_name, is_capability, is_container_sysctl
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.scheduling.modes import mode_name, most_replicas
from swarm.specs.storage.volumes import is_directory, is_single_writer, volume_mounts
from swarm.specs.templates import is_for_slot, is_for_task, is_mount_template, is_own_label, mount_texts
from swarm.v1 import types_pb2 as types


def check_kernel_names(spec: types.ServiceSpec, *, known: types.ServiceSpec) -> None:
    """Raises InvalidArgument for a capability or sysctl that every node would refuse.

    Names in `known`, the stored spec, pass. A service that has one must still take updates."""
    new, old = spec.task.container, known.task.container
    stored = {capability_name(word) for word in (*old.capabilities_add, *old.capabilities_drop)}
    for word in (*new.capabilities_add, *new.capabilities_drop):
        if not is_capability(word) and capability_name(word) not in stored:
            raise InvalidArgument(
                f'service "{spec.name}": "{word[:80]}" is not a capability; `man 7 capabilities` lists them'
            )
    for name in sorted(new.sysctls):
        if not is_container_sysctl(name) and name not in old.sysctls:
            raise InvalidArgument(
                f'service "{spec.name}": a container cannot set the sysctl "{name[:80]}"; it has only net.…, fs.mqueue.…, '
                "kernel.msg…, kernel.sem, kernel.shm… and kernel.domainname, so set others on the host"
            )


def check_mount_placeholders(spec: types.ServiceSpec, *, known: types.ServiceSpec) -> None:
    """Raises InvalidArgument if the placeholders of a mount cannot do what they say.

    Mounts in `known`, the stored spec, pass. A service that has one must still take updates."""
    stored = [(mount.source, mount_texts(mount)) for each in containers_of(known.task) for mount in each.mounts]
    for mount in (mount for each in containers_of(spec.task) for mount in each.mounts):
        if (mount.source, mount_texts(mount)) not in stored and (problem := next(_mount_problems(spec, mount), "")):
            raise InvalidArgument(f'service "{spec.name}": the mount at {mount.target[:200]}: {problem}')


def _mount_problems(spec: types.ServiceSpec, mount: types.Mount) -> Iterator[str]:
    for subject, text in mount_texts(mount).items():
        if "}}" in text.partition("{{")[2] and not is_mount_template(text):
            yield (
                f"{subject} may have only single placeholders of Docker, such as {{{{.Task.Slot}}}}; "
                "put other text with braces into {{`…`}}"
            )
    for key, text in mount.volume.spec.labels.items():
        if is_own_label(key) and is_mount_template(text):
            yield f"the label {key} cannot have placeholders, because the managers act on it; write its value"
    if not mount.source or is_for_task(mount.source):
        return
    # A node has one volume of each name, with the options of the task that came first.
    shares_name = not (is_for_slot(mount.source) or mode_name(spec).startswith("global"))
    for key, text in mount.volume.spec.options.items():
        if is_mount_template(text) and (is_for_task(text) or (shares_name and is_for_slot(text))):
            placeholder = "{{.Task.ID}}" if is_for_task(text) else "{{.Task.Slot}}"
            yield f"the option {key} differs between tasks, so the volume's name must differ too; add {placeholder} to it"


def check_fixed_address(spec: types.ServiceSpec, address: str, network: types.NetworkSpec) -> None:
    """Raises InvalidArgument if the service can have no fixed address on this network."""
    if not network.subnet:
        raise InvalidArgument(f"{address_subject(spec, address)}: that needs a network that was created with a subnet")
    if spec.endpoint_mode == types.ENDPOINT_MODE_DNSRR:
        raise InvalidArgument(f"{address_subject(spec, address)}: with the endpoint mode dnsrr it has no virtual IP")


def address_subject(spec: types.ServiceSpec, address: str) -> str:
    return f'service "{spec.name}" cannot have the address {address[:80]!r}'


def check_sole_writer(
    spec: types.ServiceSpec, mount: types.Mount, declared: types.VolumeSpec, services: Iterable[types.ServiceSpec]
) -> None:
    """Raises FailedPrecondition if the mount makes the service a second writer of a volume that allows one."""
    others = [
        (other.name, each.volume.spec)
        for other in services
        for each in volume_mounts(other.task)
        if other.name != spec.name and each.source == mount.source and not each.read_only and "{{" not in mount.source
    ]
    if mount.read_only or not is_single_writer(declared, mount.volume.spec, *(volume for _, volume in others)):
        return
    if why := why_two_writers(spec, mount, declared) or next(
        (f'service "{name}" writes to it' for name, _ in others), ""
    ):
        advice = "change that, or mount the volume read-only"
        if spec.task.HasField("one_off"):
            advice = "stop that service first, or use `swarmctl exec`"
        raise FailedPrecondition(
            f'service "{spec.name}": volume "{mount.source}" allows a single writer, but {why}; {advice}'
        )


def why_two_writers(spec: types.ServiceSpec, mount: types.Mount, declared: types.VolumeSpec) -> str:
    """Why two tasks of the service may use the volume at once. Empty if they cannot."""
    if is_for_task(mount.source):
        return ""
    if starts_first(spec):
        return "the order of updates or rollbacks is start-first"
    if mode_name(spec).startswith("global"):
        is_shared = not is_directory(mount.volume.spec, declared) and "{{" not in mount.source
        return "every node runs a task" if is_shared else ""
    job = spec.mode.replicated_job
    at_once = max(most_replicas(spec), min(job.max_concurrent, job.total_completions or job.max_concurrent))
    return "there are several replicas" if at_once > 1 and not is_for_slot(mount.source) else ""


def starts_first(spec: types.ServiceSpec) -> bool:
    return types.UPDATE_ORDER_START_FIRST in (spec.update.order, spec.rollback.order)
