"""The state of a swarm as far as the distribution of images reads it."""

from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import types_pb2 as types

from orchestrator.core.images.publishing import image_from_variants
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of
from orchestrator.manager.bootstrap import with_defaults


class World:
    def __init__(self, level: int = SUPPORTED) -> None:
        self.snapshot = Snapshot()
        self.apply(Create(types.Cluster(id="cluster1", feature_level=level, spec=with_defaults(types.ClusterSpec()))))

    def apply(self, *changes: Change) -> None:
        self.snapshot = self.snapshot.with_changes(changes)

    def add_node(
        self,
        name: str,
        *,
        port: int = 0,
        architecture: str = "amd64",
        role: types.NodeRole.ValueType = types.NODE_ROLE_WORKER,
        level: int = SUPPORTED,
    ) -> None:
        """The name is also its id."""
        description = types.NodeDescription(
            hostname=name, address="127.0.0.1", agent_port=port, architecture=architecture, feature_level=level
        )
        status = types.NodeStatus(state=types.NODE_STATE_READY)
        number = len(self.snapshot.nodes) + 1
        self.apply(Create(types.Node(id=name, number=number, role=role, description=description, status=status)))

    def set_down(self, name: str) -> None:
        self._set_state(name, types.NODE_STATE_DOWN)

    def set_ready(self, name: str) -> None:
        self._set_state(name, types.NODE_STATE_READY)

    def _set_state(self, name: str, state: types.NodeState.ValueType) -> None:
        node = copy_of(self.snapshot.nodes.get(name))
        node.status.state = state
        self.apply(Update(node))

    def add_task(self, node: str, digest: str, state: types.TaskState.ValueType = types.TASK_STATE_PREPARING) -> None:
        """Each digest has one service."""
        if digest not in self.snapshot.revisions:
            revision = types.ServiceRevision(id=digest, service_id=digest)
            revision.spec.task.container.image_digest = digest
            self.apply(Create(revision))
        slot = len(self.snapshot.tasks) + 1
        task = types.Task(id=f"task{slot}", service_id=digest, revision_id=digest, slot=slot, node_id=node)
        task.desired_state, task.status.state = types.TASK_STATE_RUNNING, state
        self.apply(Create(task))

    def publish(self, name: str, holders: list[str], size: int = 0, **image_ids: str) -> str:
        """Publishes an image with one image id for each architecture. Returns its digest."""
        confirmed = [types.ImageHolder(node_id=holder, confirmed=True) for holder in holders]
        variants = [
            types.ImageVariant(
                platform=types.Platform(os="linux", architecture=architecture),
                image_id=image_id,
                size_bytes=size,
                holders=confirmed,
            )
            for architecture, image_id in image_ids.items()
        ]
        image = image_from_variants(variants)
        image.names.add(name=name)
        self.apply(Create(image))
        return image.id
