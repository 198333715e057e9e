"""The tables of releases and their files.

A *release* is a numbered state of a whole stack. A *rehearsal* tries a release on a clone of the stack, and is stored as a
release too.
"""

from collections.abc import Iterable

from swarm.basics.names import STACK_LABEL
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING, RELEASE_STATE_ROLLED_BACK, Release, ReleaseFile
from swarm.v1.types_pb2 import Service, ServiceRevision

from orchestrator.core.store.tables import IndexKey, Table


class ReleaseTable(Table[Release]):
    """Releases, by the name of their stack and by image digest. Only images that the swarm itself stores are indexed."""

    __slots__ = ()

    def of_stack(self, name: str) -> list[Release]:
        """The releases of a stack, oldest first."""
        return sorted(self.named(name), key=lambda release: release.number)

    def with_number(self, name: str, number: int) -> Release | None:
        """The release of the stack `name` that has this number."""
        return next((each for each in self.named(name) if each.number == number), None)

    def newest_with_service(self, service: Service) -> Release | None:
        """The newest release of the service's stack that has created or updated the service."""
        releases = reversed(self.of_stack(service.spec.labels.get(STACK_LABEL, "")))
        return next((each for each in releases if any(entry.id == service.id for entry in each.services)), None)

    def failed_release_undone_by(self, rollback: Release) -> Release | None:
        """The failed release that `rollback` has undone. None unless `rollback` is an automatic rollback."""
        failed = (each for each in self.named(rollback.stack) if each.state == RELEASE_STATE_ROLLED_BACK)
        return next((each for each in failed if (each.undone_by or each.number + 1) == rollback.number), None)

    def irreversible_release_between(self, earlier: ServiceRevision, later: ServiceRevision) -> Release | None:
        """A release that is marked as irreversible, and was made after the revision `earlier` but not after `later`.

        A rollback of the service from `later` to `earlier` would undo that release. None if there is no such release.
        """
        releases = (each for each in self.named(later.spec.labels.get(STACK_LABEL, "")) if each.one_way)
        first, last = earlier.meta.created_index, later.meta.created_index
        return next((each for each in releases if first < each.meta.created_index <= last), None)

    def rehearsals_of(self, name: str) -> list[Release]:
        """The rehearsals (trials on a clone) of a stack, oldest first. Lookups by the stack's name leave them out."""
        return sorted(self._find("rehearsal", name), key=lambda release: release.number)

    def running_rehearsals(self) -> tuple[Release, ...]:
        return self._find("rehearsing", True)

    def with_image(self, digest: str) -> tuple[Release, ...]:
        """The releases and rehearsals that use the image with this digest. Finds only images that the swarm itself stores."""
        return self._find("image", digest)

    @staticmethod
    def index_keys(obj: Release) -> Iterable[IndexKey]:
        digests = sorted({image.digest for image in obj.images if image.in_swarm})
        keys: list[IndexKey] = [("image", digest) for digest in digests]
        if obj.HasField("rehearsal"):
            return [("rehearsal", obj.stack), ("rehearsing", obj.state == RELEASE_STATE_PENDING), *keys]
        return [("name", obj.stack), *keys]


class ReleaseFileTable(Table[ReleaseFile]):
    """The files of releases, by the name of their stack."""

    __slots__ = ()

    @staticmethod
    def index_keys(obj: ReleaseFile) -> Iterable[IndexKey]:
        return [("name", obj.stack)]
