"""Which stored images and layers a member may use: those with a name that is open to them, and those that they sent."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.images.rights import may_use_name
from swarm.specs.images.references import ImageReference
from swarm.v1.teams_pb2 import ImageRights

from agent.host.disk import text_or_empty
from agent.images.storage import lookup
from agent.images.storage.directory import Storage, disk_error
from agent.images.storage.layers import ImageRecord, Layers


class TeamAccess:
    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def find(self, layers: Layers, wanted: ImageReference, team: str) -> ImageRecord | None:
        """The stored image that the team gets without asking its registry. A digest counts only in its repository."""
        if not self._storage.private.admits(wanted.name, team):
            return None
        if wanted.digest:
            return lookup.in_repository(layers, wanted.name, wanted.digest)
        return lookup.by_reference(layers, wanted)

    @asynccontextmanager
    async def getting(self, wanted: ImageReference, auth: str, team: str) -> AsyncIterator[None]:
        """Surrounds a pull or a transfer for the team, so that its credentials serve no other."""
        layers, _ = await self._storage.open()

        def is_stored(repository: str) -> bool:
            return any(record.is_of(repository) for record in layers.records())

        async with self._storage.private.getting(wanted.name, team if auth else "", is_stored):
            yield

    async def require_image(self, rights: ImageRights, reference: str) -> None:
        """Checks that the rights allow this image.

        Raises NotFound, in the same words for the id of another's image as for an unknown id."""
        layers, _ = await self._storage.open()
        if not self._is_usable(layers, lookup.by_text(layers, reference, self._storage.reference), rights):
            raise lookup.unknown_id(reference)

    async def usable_layers(self, rights: ImageRights) -> set[str]:
        """Returns their diff ids."""
        layers = await self._storage.intact_layers()
        return layers.diff_ids(record for record in layers.records() if self._is_usable(layers, record, rights))

    async def note_sender(self, rights: ImageRights, image_id: str) -> None:
        """Lets the member use a new image until it has a name. The note is not synced, because naming is the next step."""
        layers, _ = await self._storage.open()
        path = _senders(layers, image_id.removeprefix("sha256:"))
        try:
            path.write_text("\n".join({*text_or_empty(path).split(), rights.sender}))
        except OSError as error:
            raise disk_error(error, self._storage.directory) from error

    def _is_usable(self, layers: Layers, record: ImageRecord, rights: ImageRights) -> bool:
        has_open_name = any(self._is_open(name, rights) for name in record.visible_names)
        return has_open_name or rights.sender in text_or_empty(_senders(layers, record.id)).split()

    def _is_open(self, name: str, rights: ImageRights) -> bool:
        try:
            repository = self._storage.reference(name).name
        except InvalidArgument:  # a loaded archive can bring any name
            return False
        is_admitted = any(self._storage.private.admits(repository, team) for team in rights.sender.split("+"))
        return is_admitted and may_use_name(rights, name)


def _senders(layers: Layers, image_id: str) -> Path:
    return layers.directory_of(image_id) / "senders"
