"""The names of a container's files need not be UTF-8, but the strings of gRPC must."""

from typing import Any

from swarm.basics.errors import NotFound, to_status
from swarm.v1.containers_pb2 import ContainerRequest

from agent.images.changes import ChangedPath, ChangeKind
from tests.support.agents.standalone import Host, Images, host, request

__all__ = ["host"]
LATIN_1 = b"/caf\xe9".decode(errors="surrogateescape")


async def test_changed_files_are_listed(host: Host) -> None:
    class Changed(Images):
        async def changes(self, container_id: str) -> Any:
            return [ChangedPath(LATIN_1, ChangeKind.ADDED), ChangedPath("/café", ChangeKind.ADDED)]

    host.images = Changed()
    agent = await host.agent()
    await agent.create(request("web"))
    answer = await host.service.Changes(ContainerRequest(reference="web"), None)
    assert [change.path for change in answer.changes] == ["/caf\\xe9", "/café"]


def test_an_error_may_name_a_file() -> None:
    assert to_status(NotFound(f"{LATIN_1} is gone"))[1].encode().endswith(b" is gone")
