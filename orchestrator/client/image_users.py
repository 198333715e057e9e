"""Which tasks of the swarm run an image. A node knows only its own, and may have the image under another name."""

from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import split_reference
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import TASK_STATE_RUNNING

from orchestrator.client.calls import task_pages
from orchestrator.client.objects import list_services

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub
    from swarm.v1.system_pb2 import DiskItem

    from orchestrator.client.caller import Caller


class Use(NamedTuple):
    task: str
    image: str
    digest: str = ""


class ImageUsers:
    def __init__(self, uses: Iterable[Use] = ()) -> None:
        self._tasks: dict[tuple[str, str], set[str]] = defaultdict(set)  # by the name and the digest of their image
        for task, image, digest in uses:
            self._tasks[_comparable(image), digest].add(task)
        self._ids: dict[str, set[str]] = defaultdict(set)  # of images, by their digests

    def learn(self, images: Iterable[DiskItem]) -> None:
        """Notes which digests belong to the same image.

        The node that built and pushed an image may not know its digest, but those that pulled it do."""
        for image in images:
            for digest in image.digests:
                self._ids[digest].add(image.digests[0])

    def of(self, image: DiskItem) -> set[str]:
        """The names of the tasks, on any node. If no node has named a task's digest, the name of its image decides."""
        own = {_comparable(name) for name in (image.name, *image.tags)}
        return {
            task
            for (name, digest), tasks in self._tasks.items()
            if (not self._ids[digest].isdisjoint(image.digests) if digest in self._ids else name in own)
            for task in tasks
        }


def read_image_users(managers: Caller[ControlStub]) -> ImageUsers:
    """Tasks of other revisions than the current one count by the name of their image."""
    images = {
        service.revision_id: [(each.image, each.image_digest) for each in image_users(service.spec.task)]
        for service in list_services(managers)
    }
    return ImageUsers(
        Use(names.task, image, digest)
        for page in task_pages(managers, [control.Filter(key="desired-state", value="running")])
        for task, names in zip(page.tasks, page.names, strict=True)
        if task.status.state <= TASK_STATE_RUNNING
        for image, digest in images.get(task.revision_id, [(names.image, "")])
    )


def _comparable(image: str) -> str:
    return split_reference(image).normalized().tagged
