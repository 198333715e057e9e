"""Which tasks of the swarm run an image. A node knows only its own, and may have the image under another name."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING

from swarm.specs.containers.task_parts import image_users
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import TASK_STATE_RUNNING

from orchestrator.client.calls import task_pages
from orchestrator.client.objects import list_services

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub
    from swarm.v1.system_pb2 import DiskItem

    from orchestrator.client.caller import Caller


class ImageUsers:
    def __init__(self, uses: Iterable[tuple[str, str]] = ()) -> None:
        """Each use is the name of a task, and the digest of its image or else the image's name."""
        self._tasks: dict[str, set[str]] = defaultdict(set)
        for task, image in uses:
            self._tasks[_comparable(image)].add(task)

    def of(self, image: DiskItem) -> set[str]:
        """The names of the tasks, on any node."""
        return {task for key in (*image.digests, _comparable(image.name)) for task in self._tasks.get(key, ())}


def read_image_users(managers: Caller[ControlStub]) -> ImageUsers:
    """Tasks of other revisions than the current one count by the name of their image."""
    images = {
        service.revision_id: [each.image_digest or each.image for each in image_users(service.spec.task)]
        for service in list_services(managers)
    }
    return ImageUsers(
        (names.task, image)
        for page in task_pages(managers, [control.Filter(key="desired-state", value="running")])
        for task, names in zip(page.tasks, page.names, strict=True)
        if task.status.state <= TASK_STATE_RUNNING
        for image in images.get(task.revision_id, [names.image])
    )


def _comparable(image: str) -> str:
    """A digest, or a name without its default parts."""
    return image.rpartition("@")[2].removeprefix("docker.io/").removeprefix("library/").removesuffix(":latest")
