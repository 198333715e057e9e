"""A world with two volumes that must match: the rows in one name the files in the other."""

from swarm.basics.names import STACK_LABEL
from swarm.v1.types_pb2 import MOUNT_TYPE_VOLUME, Volume

from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Update, copy_of
from orchestrator.features.findings.storage.volumes import volume_findings
from tests.support.simulations.control_plane.world import service_spec
from tests.support.simulations.volumes.world import COPY_EVERY, VolumeWorld

USERS = {"files": "app", "rows": "db"}
PROTECTED = {"copies", "failover"}


class Shop(VolumeWorld):
    """Each tick stores a file, and a row that names it. Only the volumes of a set are copied in the same tick."""

    def __init__(
        self, seed: int = 1, *, rows_on: str = "n3", stack: str = "shop", first: str = "", **volumes: set[str]
    ) -> None:
        self.places, self.stack = {"files": "n3", "rows": rows_on}, stack
        self.file_of: dict[int, int] = {}  # by row
        super().__init__(seed, {"files": PROTECTED, "rows": PROTECTED} | volumes, nodes=5, first=first)
        self.run(60)

    def deploy(self, first: str = "") -> None:
        for name, service in sorted(USERS.items(), key=lambda user: user[0] != first):
            spec = service_spec(1)
            spec.labels.update({STACK_LABEL: self.stack} if self.stack else {})
            spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source=name, target="/data")
            spec.task.placement.constraints.append(f"node.id=={self.places[name]}")
            service_id = self.create_service(service, spec)
            self.run(3)
            self.update_service(service_id, lambda spec: spec.task.placement.ClearField("constraints"))

    def volume(self, name: str) -> Volume:
        return copy_of(stored_volume_or_placeholder(self.snapshot, name))

    def set_copies(self, name: str, **settings) -> None:
        volume = self.volume(name)
        volume.spec.copies.MergeFrom(type(volume.spec.copies)(**settings))
        self._api([Update(volume)])

    def mounted(self, *task_ids: str) -> list[str]:
        services = {task.service_name for task in map(self.snapshot.tasks.get, task_ids) if task}
        return [name for name, service in USERS.items() if service in services]

    def is_due(self, volume: Volume, tick: int) -> bool:
        return (tick + (0 if volume.copy_set else self.names.index(volume.spec.name))) % COPY_EVERY == 0

    def in_use(self) -> dict[str, str]:
        """The node of each volume that a container uses."""
        return {name: node_id for task_id, node_id in self.containers().items() for name in self.mounted(task_id)}

    def tick(self, number: int) -> None:
        super().tick(number)
        if len(nodes := self.in_use()) == len(USERS):
            self.file_of[max(self.files(nodes["rows"], "rows"))] = max(self.files(nodes["files"], "files"))

    def rows_without_file(self) -> set[int]:
        nodes = self.in_use()
        rows, files = self.files(nodes["rows"], "rows"), self.files(nodes["files"], "files")
        return {row for row, file in self.file_of.items() if row in rows and file not in files}

    def ahead(self, later: float = 0.0) -> dict[str, str]:
        found = volume_findings(self.snapshot, self.now + later)
        return {each.name: each.problem for each in found if each.kind == "others-ahead"}

    def holders(self, name: str) -> set[str]:
        return {copy.node_id for copy in self.volume(name).copies}
