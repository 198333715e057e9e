"""A `VolumeWorld` with any services and volumes. Its rule: a task starts with all that its slot has written to its volumes."""

from collections import defaultdict

from swarm.basics.names import superseded_volume
from swarm.rules.volume_versions import NAMESAKE, is_left_behind
from swarm.v1.control_pb2 import MoveVolumeRequest, StayCause
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, MOUNT_TYPE_VOLUME, Volume

from agent.volumes.replication.generations import check_usable_on
from orchestrator.api.volumes.moves import move_volume
from orchestrator.core.dispatcher.assignments.volumes import VolumeLocations
from orchestrator.core.store.faults import STRICT
from orchestrator.core.volumes.departures import drain_outcomes
from orchestrator.core.volumes.writers import mounted_volume_names_of_slot
from tests.support.simulations.control_plane.world import service_spec
from tests.support.simulations.volumes.world import VolumeWorld


class ManyVolumes(VolumeWorld):
    def __init__(self, seed: int = 1, *, nodes: int = 3) -> None:
        self.written: defaultdict[tuple[str, int, str], set[int]] = defaultdict(set)  # by service, slot and volume
        self.mounts: dict[str, tuple[str, int, list[str]]] = {}  # by task
        super().__init__(seed, {}, nodes=nodes)

    def deploy(self, first: str = "") -> None:
        """Tests create their own services."""

    def start(
        self, name: str, *volumes: str, on: str = "", replicas: int = 1, per_node: int = 0, memory: int = 0
    ) -> str:
        """Runs a service until it has written. `on` is its node at first; no constraint remains."""
        spec = service_spec(replicas)
        spec.task.placement.max_replicas_per_node = per_node
        if memory:
            spec.task.reservations.memory_bytes = memory
        spec.task.placement.constraints.extend([f"node.id=={on}"] if on else [])
        for number, volume in enumerate(volumes):
            spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source=volume, target=f"/data{number}")
        service_id = self.create_service(name, spec)
        self.run(20)
        if on:
            self.constrain(service_id)
            self.run(30)
        return service_id

    def constrain(self, service_id: str, *constraints: str) -> None:
        self.update_service(
            service_id, lambda spec: spec.task.placement.constraints.__setitem__(slice(None), constraints)
        )

    def leave(self, node_id: str, *names: str) -> None:
        """Gives the node idle volumes with a file each, as removed services leave them."""
        for name in names:
            self.hosts[node_id].provide(name, self.now)
            self.hosts[node_id].disk.volumes[name] |= {next(self.writes)}
        self.report_volumes(node_id)

    def drain(self, node_id: str, seconds: float = 120) -> dict[str, str]:
        """Returns the data that is left behind, with the causes."""
        self.set_availability(node_id, AVAILABILITY_DRAIN)
        self.run(seconds)
        found = drain_outcomes(self.snapshot, self.snapshot.nodes[node_id])
        return {each.name: StayCause.Name(each.cause).removeprefix("STAY_CAUSE_") for each in found if each.is_data}

    def move(self, name: str, node_id: str) -> list[str]:
        changes, response = move_volume(
            self.snapshot, MoveVolumeRequest(name=name, node=node_id), self.now, ids=self.new_id
        )
        self._api(changes)
        return [each.spec.name for each in response.volumes]

    def places(self, service_id: str) -> dict[int, str]:
        return {task.slot: task.node_id for task in self.serving(service_id)}

    def home(self, name: str) -> str:
        return self.snapshot.volumes.by_name(name).home.node_id

    def assigned(self, node_id: str) -> list[Volume]:
        found = VolumeLocations(STRICT).update_locations(
            self.snapshot, self.snapshot.volumes.ids(), self.snapshot.nodes.ids()
        )
        return [volume for volume in self.declared() if node_id in found.get(volume.id, ((), ()))[1]]

    def mounted(self, *task_ids: str) -> list[str]:
        return [name for task_id in task_ids for name in self.mounts.get(task_id, ("", 0, []))[2]]

    def report_volumes(self, node_id: str) -> None:
        host = self.hosts[node_id]
        for name, note in sorted(host.disk.notes.items()):
            if note.volume_id.startswith(NAMESAKE) and is_left_behind(note):
                aside = superseded_volume(name, self.now)
                host.disk.volumes[aside], host.disk.used_at[aside] = host.disk.volumes[name], self.now
                host.remove(name)
        super().report_volumes(node_id)

    def _provide(self, agent, task) -> None:
        spec = self.snapshot.revisions[task.revision_id].spec.task
        self._mount_if_needed(agent, task, sorted(mounted_volume_names_of_slot(spec, task.service_name, task.slot)))
        for name in self.mounted(task.id):
            lacking = self.written[task.service_name, task.slot, name] - self.files(agent.node_id, name)
            assert not lacking, f"{task.service_name}.{task.slot} starts on {agent.node_id} without its {name}"
        self.start_count += 1

    def _mount_if_needed(self, agent, task, names: list[str]) -> None:
        """Raises FailedPrecondition."""
        host = self.hosts[agent.node_id]
        for volume in self.assigned(agent.node_id):
            if volume.spec.name in names and volume.home.node_id:
                check_usable_on(volume, agent.node_id)
                host.activate(volume, self.epoch, self.now)
        self.mounts[task.id] = task.service_name, task.slot, names
        for name in names:
            host.provide(name, self.now)

    def write(self, task_id: str, node_id: str) -> None:
        super().write(task_id, node_id)
        service, slot, names = self.mounts.get(task_id, ("", 0, []))
        for name in names:
            self.written[service, slot, name] |= self.files(node_id, name)
