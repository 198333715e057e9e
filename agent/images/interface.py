"""The interface between the agent and an image store."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, NamedTuple, Protocol

from swarm.v1 import system_pb2 as system
from swarm.v1.types_pb2 import LoginSpec, Platform

from agent.host.layout import ContainerOwner
from agent.images.changes import ChangedPath
from agent.images.registry.credentials import Logins, OwnLogins, no_logins
from agent.images.signatures.verifier import Verifier


@dataclass(frozen=True)
class ImageConfig:
    """The parts of an image's configuration that containers use."""

    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    environment: tuple[str, ...] = ()
    directory: str = "/"
    user: str = ""
    stop_signal: str = ""
    volumes: tuple[str, ...] = ()
    healthcheck: dict[str, object] | None = None
    shell: tuple[str, ...] = ("/bin/sh", "-c")
    labels: dict[str, str] = field(default_factory=dict)
    exposed: tuple[str, ...] = ()  # ports, such as `80/tcp`


@dataclass(frozen=True)
class Image:
    id: str  # sha256:… of the configuration
    digest: str  # sha256:… of the manifest; may be empty for an image that was built here
    reference: str  # fully qualified
    config: ImageConfig


class ResolvedImage(NamedTuple):
    """The result of looking up an image in its registry."""

    reference: str  # fully qualified
    digest: str  # sha256:… of the manifest
    platforms: Sequence[Platform] = ()  # empty if they are unknown
    config: object = None  # on request: the settings for containers, as parsed JSON
    variants: Sequence[tuple[str, str]] = ()  # the digest and the architecture of each manifest


@dataclass(frozen=True)
class StoredImage:
    id: str
    names: tuple[str, ...]
    digest: str
    size_bytes: int
    created_at: float  # seconds since the epoch
    labels: Mapping[str, str] = field(default_factory=dict)  # if they were asked for
    layers: Mapping[str, int] = field(default_factory=dict)  # the id of each stored layer → its bytes


@dataclass(frozen=True)
class ImageDetails:
    """An image with more details from its configuration."""

    image: StoredImage
    architecture: str
    system: str
    layers: tuple[str, ...]  # sha256:… of each layer's uncompressed content, lowest layer first
    config: dict[str, object]  # unchanged from the image: Entrypoint, Cmd, Env …
    built_here: bool = (
        False  # if true, no registry knows the digest: pushing compresses the layers and so changes the manifest
    )
    document: dict[str, object] = field(default_factory=dict)  # the whole configuration
    layer_sizes: tuple[int, ...] = ()  # bytes, of each of `layers`
    digests: tuple[str, ...] = ()  # of its manifests and indexes
    document_bytes: int = 0  # the size of the configuration as it is stored


class RootSize(NamedTuple):
    """Bytes of a container's root filesystem."""

    written: int
    whole: int  # with its image


# Whether something may be pruned. Takes the time when it was made and its labels.
type MayPrune = Callable[[float, Mapping[str, str]], bool]


@dataclass(frozen=True)
class CacheRecord:
    """One entry of the build cache, as users see it."""

    id: str
    type: str
    description: str
    size_bytes: int
    created_at: float  # seconds since the epoch
    used_at: float
    in_use: bool = False  # by a running build
    shared: bool = False  # a stored image has its layer, or was built from it
    is_lent: bool = False  # the image store has its files, so its size is 0


@dataclass(frozen=True)
class Pruned:
    """What pruning removed."""

    images: tuple[StoredImage, ...]
    reclaimed_bytes: int  # of the images
    cache: tuple[CacheRecord, ...] = ()


HOST_NETWORK = Path("host")  # instead of the path of a network namespace


@dataclass(frozen=True)
class Removed:
    """What `ImageStore.remove` has done to one image."""

    id: str
    names: tuple[str, ...]  # those that it has lost
    is_deleted: bool  # users see it no more; its files stay while containers use them


class PushResult(str):
    """The last item of a push's progress: the image's digest in the registry."""


class ImageStore(Protocol):
    """Stores images and the root filesystems of containers.

    References may be short names, which refer to the cluster's default registry, or to docker.io if there is none.
    Progress is reported as lines of text.

    Methods raise NotFound (no such image), InvalidArgument (malformed reference), PermissionDenied (the registry
    refused access), Unavailable (the registry is not reachable) and ResourceExhausted (disk full).
    """

    verifier: Verifier
    logins: Logins  # for registries; `auth` (base64 of user:password) precedes them for the image's registry

    async def ensure(
        self,
        reference: str,
        digest: str = "",
        logins: OwnLogins = no_logins,
        on_stall: Callable[[str], None] = lambda _: None,
        *,
        own: bool = False,
        team: str = "",
        on_progress: Callable[[str], None] = lambda _: None,
    ) -> Image:
        """Returns the image and pulls it if it is missing. Concurrent calls share one pull.

        With `digest`, the image must have exactly that manifest. `logins` precede those of the swarm. `on_stall` is
        called with a message if the pull is stuck, for example "the registry has not answered yet", and with "" when it
        continues. `on_progress` gets the bytes of a transfer from another node, in words.

        An image with a digest may come from another node. An `own` image of the swarm is never asked of a registry. Neither is
        a name without a digest, if the leader says that it is the swarm's.

        `agent.images.teams` explains what the id of a `team` changes.
        """
        ...

    async def require(self, reference: str) -> Image:
        """Like `ensure`, but raises NotFound instead of pulling."""
        ...

    def holding(self) -> AbstractAsyncContextManager[None]:
        """A context during which no images are pruned. Callers hold it from `ensure` until `mount` has returned."""
        ...

    async def mount(
        self,
        container_id: str,
        image: Image | None = None,
        *,
        owner: ContainerOwner = ContainerOwner.TASK,
        brief: bool = False,
    ) -> Path:
        """Mounts a writable root filesystem for a container. Returns its path; repeated calls return the same one.

        What tasks wrote is lost when the host restarts. What other containers wrote stays until `discard`, and is mounted
        again. Then `image` may be None. `brief` makes the filesystem of such a container quicker, but a crash of the host
        destroys it."""
        ...

    async def unmount(self, container_id: str) -> None:
        """Unmounts a root filesystem and keeps everything written to it. Does nothing if it is not mounted."""
        ...

    async def discard(self, container_id: str) -> None:
        """Removes a container's root filesystem with everything written to it. Does nothing if it does not exist."""
        ...

    async def mounted(self) -> set[str]:
        """Returns the ids of the tasks that have a root filesystem here."""
        ...

    async def root_sizes(self, container_ids: Sequence[str]) -> dict[str, RootSize]:
        """Returns the sizes by container id. It leaves out the containers that have no root filesystem here."""
        ...

    # The next ones are for standalone containers. They mount the root filesystem if it is not mounted.

    async def image_of(self, container_id: str) -> ImageDetails:
        """The image below a container's root filesystem. Raises NotFound."""
        ...

    async def changes(self, container_id: str) -> list[ChangedPath]:
        """Returns how the container's files differ from its image, sorted by path."""
        ...

    def export(self, container_id: str, output: IO[bytes] | None = None) -> AsyncGenerator[bytes]:
        """Yields a tar archive of the whole root filesystem, without volumes. With `output`, see `rootfs.archive_of`."""
        ...

    async def commit(
        self,
        container_id: str,
        reference: str = "",
        *,
        configs: Sequence[Mapping[str, object]] = (),
        changes: Sequence[str] = (),
        author: str = "",
        message: str = "",
    ) -> str:
        """Makes an image of the container's files. Returns its id.

        The image has the configuration of the container's image, then `configs` in their order, each in Docker's format (Cmd,
        Env …), then `changes`, which are build instructions such as `CMD ["sh"]`. Pause the container to get a consistent
        state."""
        ...

    async def resolve(self, reference: str, auth: str = "", *, with_config: bool = False) -> ResolvedImage:
        """Asks the registry, or the mirrors from which this host would pull the image."""
        ...

    async def check_login(self, login: LoginSpec) -> None:
        """Raises PermissionDenied if the registry refuses the login, and FailedPrecondition if it does not respond."""
        ...

    # The last line of `pull` is the image's id. The last line of `push` is the digest in the registry.

    def pull(self, reference: str, auth: str = "", *, verify: bool = False) -> AsyncIterator[str]: ...

    def push(self, reference: str, auth: str = "") -> AsyncIterator[str]: ...

    async def manifest_size(self, reference: str, digest: str, auth: str = "") -> int:
        """The bytes of a manifest in the reference's repository. 0 if the registry does not tell quickly."""
        ...

    async def push_index(self, reference: str, digests: Sequence[str], auth: str = "") -> str:
        """Pushes an index of images that are in the reference's repository already. Returns its digest."""
        ...

    async def images(self, *, nameless: bool = False) -> list[StoredImage]:
        """Returns the images that have a name or are in use. With `nameless` also the others, except for the images of build
        steps, and all with their labels."""
        ...

    async def inspect(self, reference: str) -> ImageDetails:
        """Returns details of an image. `reference` may be a name or an id. Raises NotFound."""
        ...

    async def tag(self, source: str, target: str) -> tuple[str, str]:
        """Gives an image an additional name and returns (image id, fully qualified name).

        If another image has the name, it loses it. Raises NotFound, and InvalidArgument if `target` contains a digest.
        """
        ...

    async def note_name(self, reference: str, at: float) -> None:
        """Remembers that a user gave an image this name at the wall-clock time `at`. 0: it was pulled or pushed under it."""
        ...

    def named_at(self, reference: str, image_id: str) -> float:
        """The time of `note_name`, or 0 if no user gave this name to this image."""
        ...

    def is_private(self, reference: str) -> bool:
        """Whether the images of its repository came here with a team's own credentials."""
        ...

    def stamp(self) -> object:
        """A value that changes when images come or go, or are held or released. Until then, `keep` need not be repeated."""
        ...

    async def keep(
        self,
        *,
        used: Collection[str],
        published: Collection[str],
        expendable: Collection[str] = (),
        awaited: Collection[tuple[str, float]] = (),
    ) -> set[str]:
        """Protects the images with these ids, also after a restart, and no others. Returns the stored ones of `published`.

        Nothing removes the `used` ones. The others are removed only by `remove`, and by `prune` with `every`.
        The `expendable` ones also go if the disk fills. The `awaited` ones, each with the time of its build, are not
        pruned while their deployment may still be submitted."""
        ...

    async def remove(self, reference: str, *, force: bool) -> Removed: ...

    async def disk_usage(self) -> list[system.DiskUsage]:
        """Returns the disk usage of images and of the build cache."""
        ...

    async def prune(self, *, every: bool, allowed: MayPrune = lambda _created_at, _labels: True) -> Pruned:
        """Removes unused images without a tag, or with `every` all unused images, if they are `allowed`. Also removes the
        build cache, except for the steps whose layers the remaining images have.

        Raises InUse if pulls, builds or pushes do not end in time.
        """
        ...

    async def pull_plugin(self, reference: str, digest: str, changes: list[str]) -> str:
        """Imports the root filesystem of a managed plugin as an image without a name. Returns its id."""
        ...

    async def import_archive(self, archive: Path, reference: str, changes: list[str], comment: str = "") -> str: ...

    async def load(self, archive: Path) -> list[str]: ...

    async def missing_layers(self, diff_ids: Sequence[str]) -> list[str]:
        """The given layers that are not stored here, each once."""
        ...

    async def add(self, config: bytes, archives: Mapping[str, Path]) -> str:
        """Adds an image from its configuration and the archives of its missing layers. Returns its id. Raises NotFound."""
        ...

    def save(self, references: Sequence[str]) -> AsyncGenerator[bytes]:
        """Yields one archive of the images in Docker's format, in pieces of at most 1 MiB."""
        ...
