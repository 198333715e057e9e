"""The tables of releases and their files."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.v1.stacks_pb2 import Release, ReleaseFile

from orchestrator.store.tables import IndexKey, Table


class ReleaseTable(Table[Release]):
    """Releases, by the name of their stack, and by the digests of the swarm's own images."""

    __slots__ = ()

    def of_stack(self, name: str) -> list[Release]:
        """Oldest first."""
        return sorted(self.named(name), key=lambda release: release.number)

    def with_image(self, digest: str) -> tuple[Release, ...]:
        return self._find("image", digest)

    @staticmethod
    def index_keys(obj: Release) -> Iterable[IndexKey]:
        digests = sorted({image.digest for image in obj.images if image.in_swarm})
        return [("name", obj.stack), *(("image", digest) for digest in digests)]


class ReleaseFileTable(Table[ReleaseFile]):
    """By the name of their stack."""

    __slots__ = ()

    @staticmethod
    def index_keys(obj: ReleaseFile) -> Iterable[IndexKey]:
        return [("name", obj.stack)]
