"""The table of all containers of this node, and how users find one."""

from collections.abc import Callable, Iterator

from swarm.audit.calls import note_name
from swarm.basics.errors import InvalidArgument, NoSuchContainer
from swarm.specs.templates import Values

from agent.containers.backends import Backends
from agent.containers.container import NO_PLACEHOLDERS, Container, Controller
from agent.host.layout import ContainerOwner
from agent.runtime.interface import ContainerState


class Engine:
    def __init__(self, backends: Backends) -> None:
        self.backends = backends
        self.is_shutting_down = False  # the host is, so no standalone container may start
        self._table: dict[str, Container] = {}
        self._controllers: dict[Container, Controller] = {}

    def add(
        self,
        container_id: str,
        owner: ContainerOwner,
        controller: Controller,
        placeholders: Callable[[], Values] = NO_PLACEHOLDERS,
    ) -> Container:
        """Adds an idle container. It is not listed until its controller publishes a view."""
        added = self._table[container_id] = Container(container_id, owner, self.backends, self.forget, placeholders)
        self._controllers[added] = controller
        return added

    def forget(self, container: Container) -> None:
        """Takes a container out of the table, and leaves it alone on the host."""
        self._controllers.pop(container, None)
        if self._table.get(container.id) is container:
            del self._table[container.id]

    def controller(self, container: Container) -> Controller:
        return self._controllers[container]

    def get(self, container_id: str) -> Container | None:
        return self._table.get(container_id)

    def all(self, *owners: ContainerOwner) -> list[Container]:
        """The containers of these owners, by default of all."""
        return [container for container in self._table.values() if not owners or container.owner in owners]

    def listed(self, *, tasks: bool) -> list[Container]:
        """The containers that clients see. Standalone containers come first."""
        found = self.all(ContainerOwner.STANDALONE) + (self.all(ContainerOwner.TASK) if tasks else [])
        return [container for container in found if container.is_listed]

    def find(self, reference: str) -> Container:
        """A listed container by its whole id, or else as `search` finds a standalone one."""
        found = self._table.get(reference)
        if found is None or not found.is_listed:
            found = self.search(reference, tasks=False)
        note_name(reference, found.view.name)
        return found

    def search(self, reference: str, *, tasks: bool) -> Container:
        """The container with this id, name or unique id prefix. Standalone containers win.

        Raises NoSuchContainer, or InvalidArgument if several ids have the prefix."""
        for owner in (ContainerOwner.STANDALONE, ContainerOwner.TASK) if tasks else (ContainerOwner.STANDALONE,):
            for found in _matches(reference, self._table):
                matches = [container for container in found if container.owner is owner and container.is_listed]
                if len(matches) > 1:
                    raise InvalidArgument(f"Multiple IDs found with provided prefix: {reference}")
                if matches:
                    return matches[0]
        raise NoSuchContainer(f"No such container: {reference}")

    async def found(self, owner: ContainerOwner) -> dict[str, ContainerState]:
        """What the runtime has of this owner's containers, including those that are not in the table."""
        owner_of = self.backends.directories.owner_of
        return {state.id: state for state in await self.backends.runtime.containers() if owner_of(state.id) is owner}

    async def remove_leftover(self, container_id: str, owner: ContainerOwner) -> None:
        """Cleans up after a crash. A container in the table keeps its log. Raises SwarmError, OSError."""
        known = self._table.get(container_id)
        container = known or Container(container_id, owner, self.backends, self.forget)
        await container.clean_up()
        await container.release()
        if known is None:
            await container.remove()


def _matches(reference: str, table: dict[str, Container]) -> Iterator[list[Container]]:
    """Yields the containers that match by id, then by name, then by id prefix. So the best kind of match comes first."""
    among, name = table.values(), reference.removeprefix("/")
    yield [table[reference]] if reference in table else []
    yield [container for container in among if container.view.name == name]
    yield [one for one in among if reference and (one.id.startswith(reference) or one.docker_id.startswith(reference))]
