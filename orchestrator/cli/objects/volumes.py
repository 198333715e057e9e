"""Finds and removes volumes, for the `volume`, `service` and `system` commands."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument, NotFound
from swarm.basics.names import is_superseded_volume
from swarm.specs.storage.anonymous import owner_of_anonymous
from swarm.specs.storage.patterns import KIND, is_pattern
from swarm.specs.storage.volumes import plugin_of
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import Service, VolumeSpec

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers
from orchestrator.cli.objects.generic import ObjectCommands
from orchestrator.client.calls import ALL_NODES_TIMEOUT, pages
from orchestrator.docker.volumes import ANONYMOUS

SIZES_TIMEOUT = 300.0


REMOVE_TIMEOUT = 600.0


OF_TASKS = "anonymous."  # begins the names of tasks' anonymous volumes; those of standalone containers have a label


def declarations(name: str) -> ObjectCommands:
    """The commands for the object of this name: a volume or a pattern."""
    return ObjectCommands(KIND if is_pattern(name) else "volume")


def named(volumes: Iterable[control.VolumeSummary], name: str) -> control.VolumeSummary:
    """The volume with this name. Raises NotFound."""
    found = next((volume for volume in volumes if volume.spec.name == name), None)
    if found is None:
        raise NotFound(f'volume "{name}" was not found; `swarmctl volume ls` lists what is there')
    return found


def remove_pattern(managers: Managers, name: str, node: str) -> None:
    if node:
        raise InvalidArgument(f'"{name}" is a pattern, which no node has; leave out --node, or name a volume')
    managers.call(lambda stub: stub.RemoveObject, control.RemoveRequest(kind=KIND, reference=name))
    output.note(f"Only the pattern {name} was removed. Its volumes stay, with their copies and backups.")


def remove_everywhere(managers: Managers, name: str, node: str = "", *, force: bool = False) -> int:
    """Removes a volume from all nodes, or from one. Returns how many bytes it had."""
    request = control.RemoveVolumeRequest(name=name, node=node, force=force)
    response = managers.call(lambda stub: stub.RemoveVolume, request, timeout=REMOVE_TIMEOUT)
    for each in response.missing:
        output.note(f"{each}. If it has the volume {name}, it keeps it.")
    return response.reclaimed_bytes


def unused(managers: Managers, wanted: Iterable[control.Filter], *, every: bool) -> list[str]:
    """The names of the local volumes that no task and no service uses: the anonymous ones, or with `every` all.

    Superseded contents may exist nowhere else. They are left out, with a note."""
    dangling = [*wanted, control.Filter(key="dangling", value="true")]
    specs = [volume.spec for volume in all_volumes(managers, dangling, sizes=False) if not plugin_of(volume.spec)]
    names = [spec.name for spec in specs if every or _is_anonymous(spec)]
    superseded = [name for name in names if is_superseded_volume(name) and not owner_of_anonymous(name)]
    for name in superseded:
        output.note(f"{name} has superseded contents, and is kept; `swarmctl volume rm {name}` removes it.")
    return [name for name in names if name not in superseded]


def _is_anonymous(spec: VolumeSpec) -> bool:
    return spec.name.startswith(OF_TASKS) or ANONYMOUS in spec.labels or owner_of_anonymous(spec.name) is not None


class ListedCopy(NamedTuple):
    """A copy of a volume on one node."""

    volume: str
    node_id: str
    node_name: str
    is_leftover: bool = False  # it was the volume until that moved

    def __str__(self) -> str:
        return f"{self.volume} (only its {'older contents' if self.is_leftover else 'unused copy'} on {self.node_name})"


def unused_copies(managers: Managers, wanted: Sequence[control.Filter]) -> list[ListedCopy]:
    """The copies that can be removed without losing data. The filter `node` means the node of the copy."""
    nodes = {each.value for each in wanted if each.key == "node"}
    volumes = all_volumes(managers, [each for each in wanted if each.key != "node"], sizes=False, quiet=True)
    return [
        ListedCopy(volume.spec.name, copy.node_id, copy.node_name)
        for volume in volumes
        for copy in volume.unused_copies
        if copy.superseded and (not nodes or nodes & {copy.node_id, copy.node_name})
    ]


def leftovers(managers: Managers, wanted: Sequence[control.Filter]) -> list[ListedCopy]:
    """What moves have left behind, and can go without any loss. The filter `node` means the node that has it."""
    nodes = {each.value for each in wanted if each.key == "node"}
    return [
        ListedCopy(volume.spec.name, node.node_id, node.node_name, is_leftover=True)
        for volume in all_volumes(managers, list(wanted), sizes=False)
        for node in volume.nodes
        if node.leftover and (not nodes or nodes & {node.node_id, node.node_name})
    ]


def remove_copy(managers: Managers, copy: ListedCopy) -> int:
    """Returns how many bytes the copy had. Raises FailedPrecondition if it is needed by now."""
    request = control.RemoveVolumeRequest(name=copy.volume, node=copy.node_id, leftover=copy.is_leftover)
    return managers.call(
        lambda stub: stub.RemoveVolume if copy.is_leftover else stub.RemoveVolumeCopy, request, timeout=REMOVE_TIMEOUT
    ).reclaimed_bytes


def all_volumes(
    managers: Managers, wanted: list[control.Filter], *, sizes: bool, quiet: bool = False, patterns: bool = False
) -> list[control.VolumeSummary]:
    """All volumes that pass the filters. Names the nodes that did not respond, unless it is `quiet`."""
    timeout = SIZES_TIMEOUT if sizes else ALL_NODES_TIMEOUT

    def fetch(token: str) -> control.ListVolumesResponse:
        request = control.ListVolumesRequest(
            filters=wanted, sizes=sizes, page_token=token, large_pages=True, patterns=patterns
        )
        return managers.call(lambda stub: stub.ListVolumes, request, timeout=timeout)

    responses = list(pages(fetch))
    for each in dict.fromkeys(each for response in responses for each in response.missing if not quiet):
        output.note(f"{each}. Some of its volumes may be missing here.")
    return [volume for response in responses for volume in response.volumes]


def summary_of(managers: Managers, name: str) -> control.VolumeSummary:
    """What the swarm knows of a volume. Empty if there is none."""
    request = control.ListVolumesRequest(filters=[control.Filter(key="name", value=name)])
    found = managers.call(lambda stub: stub.ListVolumes, request, timeout=ALL_NODES_TIMEOUT).volumes
    return next((volume for volume in found if volume.spec.name == name), control.VolumeSummary())


def of_service(managers: Managers, service: Service) -> list[str]:
    """The names of the volumes that a service uses, and of its anonymous ones that are set aside."""

    def belongs(volume: control.VolumeSummary) -> bool:
        owner = owner_of_anonymous(volume.spec.name)
        return service.spec.name in volume.services or (owner is not None and owner.service_id == service.id)

    return [volume.spec.name for volume in all_volumes(managers, [], sizes=False) if belongs(volume)]
