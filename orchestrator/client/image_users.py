"""Which tasks of the swarm run an image. A node knows only its own, and may have the image under another name."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING

from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import TASK_STATE_RUNNING

from orchestrator.client.calls import task_pages

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub
    from swarm.v1.system_pb2 import DiskItem

    from orchestrator.client.caller import Caller


class ImageUsers:
    def __init__(self, tasks: Iterable[control.TaskNames] = ()) -> None:
        self._tasks: dict[str, set[str]] = defaultdict(set)  # by the digest of their image, or by its name
        for each in tasks:
            name, _, digest = each.image.partition("@")
            self._tasks[digest or _comparable(name)].add(each.task)

    def of(self, image: DiskItem) -> set[str]:
        """The names of the tasks, on any node."""
        return {task for key in (*image.digests, _comparable(image.name)) for task in self._tasks.get(key, ())}


def read_image_users(managers: Caller[ControlStub]) -> ImageUsers:
    pages = task_pages(managers, [control.Filter(key="desired-state", value="running")])
    pairs = (pair for page in pages for pair in zip(page.tasks, page.names, strict=True))
    return ImageUsers(names for task, names in pairs if task.status.state <= TASK_STATE_RUNNING)


def _comparable(name: str) -> str:
    return name.removeprefix("docker.io/").removeprefix("library/").removesuffix(":latest")
