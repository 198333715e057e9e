"""A swarm with images, for tests of the holders: the store, the leader's controller, and a model of the nodes' disks."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256

from swarm.basics.clock import timestamp
from swarm.basics.names import DISK_FULL
from swarm.v1 import types_pb2 as types

from orchestrator.core.images import catalog, publishing
from orchestrator.core.images.holders import ImageHolders
from orchestrator.core.store import Change, Create, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.snapshot import Stamp, apply_changes
from orchestrator.manager.bootstrap import with_defaults


def image_id(content: str) -> str:
    return f"sha256:{sha256(content.encode()).hexdigest()}"


def variant(content: str, node_id: str, architecture: str = "amd64") -> types.ImageVariant:
    return types.ImageVariant(
        platform=types.Platform(os="linux", architecture=architecture),
        image_id=image_id(content),
        holders=[types.ImageHolder(node_id=node_id)],
    )


def ready_node(name: str, number: int) -> types.Node:
    """A manager if the name begins with m."""
    return types.Node(
        id=name,
        number=number,
        role=types.NODE_ROLE_MANAGER if name.startswith("m") else types.NODE_ROLE_WORKER,
        description=types.NodeDescription(hostname=name, architecture="amd64"),
        status=types.NodeStatus(state=types.NODE_STATE_READY),
    )


class Swarm:
    def __init__(self, *names: str) -> None:
        self.now = 1_700_000_000.0
        self.snapshot = Snapshot()
        self.controller = ImageHolders()
        self.disks: dict[str, set[str]] = defaultdict(set)  # node → image ids
        self.stuck: set[str] = set()  # nodes whose fetches never end
        self._numbers = 0
        self.commit([Create(types.Cluster(id="cluster", spec=with_defaults(types.ClusterSpec())))])
        self.join(*names)

    def commit(self, changes: Sequence[Change]) -> None:
        stamp = Stamp(self.snapshot.index + 1, timestamp(self.now))
        self.snapshot, effects = apply_changes(self.snapshot, changes, stamp)
        for effect in effects:
            self.controller.touch(self.snapshot, effect)

    # ---------------------------------------------------------------------------------------------------------- users

    def join(self, *names: str) -> None:
        self.commit([Create(ready_node(name, self._number())) for name in names])

    def publish(self, name: str, content: str, node_id: str, *bases: str) -> str:
        self.disks[node_id].add(image_id(content))
        image = publishing.image_from_variants([variant(content, node_id)])
        image.bases.extend(bases)
        self.commit(publishing.publish(self.snapshot, image, [name], self.now))
        return image.id

    def build(self, name: str, content: str, node_id: str, *bases: str) -> str:
        """Publishes an image as `stack deploy` does."""
        self.disks[node_id].add(image_id(content))
        image = publishing.image_from_variants([variant(content, node_id)])
        image.bases.extend(bases)
        self.commit(publishing.publish_build(self.snapshot, image, [name], f"inputs of {content}", self.now))
        return image.id

    def deploy(self, service_id: str, name: str, *, kept: int = 10) -> None:
        """Creates or updates a service, which keeps its newest `kept` revisions."""
        container = types.ContainerSpec(
            image=name, image_digest=publishing.find_image(self.snapshot, name).id, image_in_swarm=True
        )
        spec, number = types.ServiceSpec(name=service_id, task=types.TaskSpec(container=container)), self._number()
        revision = types.ServiceRevision(id=f"r{number}", service_id=service_id, number=number, spec=spec)
        stored = self.snapshot.services.get(service_id)
        service = types.Service(id=service_id, spec=spec, revision_id=revision.id, meta=stored.meta if stored else None)
        old = sorted(self.snapshot.revisions.of_service(service_id), key=lambda each: -each.number)[kept - 1 :]
        removals = [Remove(kinds.REVISION, each.id) for each in old]
        self.commit([Create(revision), Update(service) if stored else Create(service), *removals])

    def remove_service(self, service_id: str) -> None:
        revisions = self.snapshot.revisions.of_service(service_id)
        self.commit([Remove(kinds.SERVICE, service_id), *(Remove(kinds.REVISION, each.id) for each in revisions)])

    def run_task(self, service_id: str, node_id: str) -> None:
        service = self.snapshot.services[service_id]
        self.disks[node_id].add(service.spec.task.container.image_digest)
        task = types.Task(id=f"t{self._number()}", service_id=service_id, revision_id=service.revision_id)
        task.node_id, task.status.state, task.slot = node_id, types.TASK_STATE_RUNNING, self._number()
        self.commit([Create(task)])

    # ---------------------------------------------------------------------------------------------------------- nodes

    def change(self, node_id: str, change: Callable[[types.Node], object]) -> None:
        node = copy_of(self.snapshot.nodes[node_id])
        change(node)
        if node != self.snapshot.nodes[node_id]:
            self.commit([Update(node)])

    def set_ready(self, node_id: str, ready: bool) -> None:
        state = types.NODE_STATE_READY if ready else types.NODE_STATE_DOWN
        self.change(
            node_id, lambda node: node.status.CopyFrom(types.NodeStatus(state=state, since=timestamp(self.now)))
        )

    def set_drained(self, node_id: str, drained: bool) -> None:
        availability = types.AVAILABILITY_DRAIN if drained else types.AVAILABILITY_ACTIVE
        self.change(node_id, lambda node: setattr(node.spec, "availability", availability))

    def set_full(self, node_id: str, full: bool) -> None:
        self.change(node_id, lambda node: node.description.ClearField("problems"))
        if full:
            self.change(node_id, lambda node: node.description.problems.add(kind=DISK_FULL))

    def ready(self) -> list[str]:
        return sorted(self.snapshot.nodes.ids_in_state(types.NODE_STATE_READY))

    def work(self, node_id: str) -> None:
        """Acts as the node's agent: fetches from live holders, and reports copies that arrived or are missing."""
        reports = []
        for image in sorted(catalog.table(self.snapshot).stored_on_node(node_id), key=lambda image: image.id):
            for each in image.variants:
                for holder in each.holders:
                    if holder.node_id != node_id:
                        continue
                    sources = (
                        self.disks[node.id] for node in catalog.nodes_that_can_send_image(self.snapshot, each.image_id)
                    )
                    if not holder.confirmed and node_id not in self.stuck and any(each.image_id in d for d in sources):
                        self.disks[node_id].add(each.image_id)
                    if (present := each.image_id in self.disks[node_id]) != holder.confirmed:
                        reports.append(types.ImageReport(image_id=each.image_id, since=holder.since, present=present))
        self.change(node_id, lambda node: _replace_reports(node, reports))

    def prune(self, node_id: str) -> None:
        """Removes all images that the node need not keep."""
        held = catalog.table(self.snapshot).stored_on_node(node_id)
        self.disks[node_id] &= {each.image_id for image in held for each in image.variants}

    # --------------------------------------------------------------------------------------------------------- leader

    def decide(self) -> None:
        for _ in range(10):
            if not (changes := self.controller.step(self.snapshot, self.now)):
                return
            self.commit(changes)
        raise AssertionError("the controller does not settle")

    def settle(self, seconds: float = 0.0) -> None:
        """Lets the leader and the ready nodes work until nothing changes, and again at each wake-up within `seconds`."""
        end = self.now + seconds
        while True:
            index = self.snapshot.index
            self.decide()
            for node_id in self.ready():
                self.work(node_id)
            if self.snapshot.index == index:
                if self.now >= end:
                    return
                self.now = min(end, max(self.now + 0.001, self.controller.wake_at() or end))

    def holders(self, digest: str, *, confirmed: bool = True) -> list[str]:
        image = catalog.table(self.snapshot)[digest]
        return sorted(each.node_id for each in image.variants[0].holders if each.confirmed == confirmed)

    def _number(self) -> int:
        self._numbers += 1
        return self._numbers


def _replace_reports(node: types.Node, reports: Iterable[types.ImageReport]) -> None:
    node.description.ClearField("images")
    node.description.images.extend(reports)
