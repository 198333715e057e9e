"""A planned build: a graph of steps, and the configuration of the resulting image.

Each node is a file tree. All variables are expanded, and nothing here depends on the Dockerfile's syntax any more. Steps
are compared by identity, so a stage that several others use runs once.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from swarm.builds.dockerfile.instruction import Location

MAIN_CONTEXT = ""
DEFAULT_HOSTNAME = "buildkitsandbox"


# ------------------------------------------------------------------------------------------------------------------ sources


@dataclass(frozen=True)
class Scratch:
    """A tree without files."""


@dataclass(frozen=True)
class BaseImage:
    reference: str  # as the user wrote it
    platform: str  # OS/ARCHITECTURE[/VARIANT]


@dataclass(frozen=True)
class Context:
    """A directory of the client: the build context, or one of `--build-context`."""

    name: str = MAIN_CONTEXT


@dataclass(frozen=True)
class Git:
    url: str  # with `#REF:DIRECTORY`, if it has one
    keep_git_directory: bool = False
    checksum: str = ""  # of the commit, or a prefix of it


@dataclass(frozen=True)
class Download:
    """A tree with one file, from HTTP or HTTPS."""

    url: str
    name: str
    checksum: str = ""


@dataclass(frozen=True)
class Text:
    """A tree with one file, from a here-document."""

    name: str
    content: bytes
    mode: int = 0o644


# ------------------------------------------------------------------------------------------------------------------- mounts


@dataclass(frozen=True)
class BindMount:
    target: str  # absolute, as in all mounts
    tree: Tree
    path: str = "/"  # in the tree
    writable: bool = False  # what the step writes is discarded


@dataclass(frozen=True)
class CacheMount:
    target: str
    id: str
    sharing: Literal["shared", "private", "locked"] = "shared"
    read_only: bool = False
    tree: Tree | None = None  # a new cache starts with `path` of this tree
    path: str = "/"
    mode: int = 0o755
    uid: int = 0
    gid: int = 0


@dataclass(frozen=True)
class TmpfsMount:
    target: str
    size_bytes: int = 0


@dataclass(frozen=True)
class SecretMount:
    target: str  # empty: only `variable`
    id: str
    variable: str = ""
    required: bool = False
    mode: int = 0o400
    uid: int = 0
    gid: int = 0


@dataclass(frozen=True)
class SshMount:
    """The socket of the client's SSH agent. The step's first one is its SSH_AUTH_SOCK, unless the environment has one."""

    target: str
    id: str = "default"
    required: bool = False
    mode: int = 0o600
    uid: int = 0
    gid: int = 0


Mount = BindMount | CacheMount | TmpfsMount | SecretMount | SshMount


# --------------------------------------------------------------------------------------------------------------- operations


@dataclass(frozen=True)
class Run:
    arguments: tuple[str, ...]
    environment: tuple[str, ...]  # NAME=VALUE of ENV and ARG
    directory: str
    user: str
    platform: str
    mounts: tuple[Mount, ...] = ()
    network: Literal["default", "none", "host"] = "default"
    proxies: tuple[str, ...] = ()  # predefined arguments such as HTTP_PROXY=…; not part of the cache key
    hostname: str = DEFAULT_HOSTNAME


@dataclass(frozen=True)
class Selection:
    """The files of a tree that one source of COPY or ADD names."""

    tree: Tree
    pattern: str  # from the tree's root, and may have wildcards. `/./` marks the start of the parents to keep
    unpack: bool = False  # archives are unpacked
    climbs: bool = False  # it was written with a `..` above the root, which `pattern` lacks; only for messages


@dataclass(frozen=True)
class Copy:
    sources: tuple[Selection, ...]
    destination: str  # absolute; ends with a slash if it must be a directory
    owner: str = (
        ""  # USER[:GROUP] of --chown. Without it, files of a context belong to root and others keep their owner
    )
    mode: str = ""  # of --chmod: octal or symbolic
    excludes: tuple[str, ...] = ()
    parents: bool = False
    link: bool = False  # an ordinary copy, as with the classic image store of Docker


@dataclass(frozen=True)
class MakeDirectory:
    """The operation of WORKDIR, which creates a directory."""

    path: str
    user: str  # owns the directories that are created


Operation = Run | Copy | MakeDirectory


@dataclass(frozen=True, eq=False)
class Step:
    """The tree that results from one operation on `parent`. It adds one layer."""

    parent: Scratch | BaseImage | Context | Git | Step = field(repr=False)
    operation: Operation
    location: Location
    title: str  # for progress, as Docker shows it: `[build 2/5] RUN make`
    stage: str = ""  # its name, or its number if it has none


Tree = Scratch | BaseImage | Context | Git | Download | Text | Step


@dataclass(frozen=True)
class HistoryEntry:
    created_by: str
    step: Step | None  # None: the instruction only changed the configuration


@dataclass(frozen=True)
class Plan:
    """What the target stage needs, and nothing else."""

    result: Tree
    platform: str
    config: Mapping[str, Any]  # the `config` object of the image: Env, Cmd, Healthcheck and so on
    history: tuple[HistoryEntry, ...]  # follows the history of the base image
    author: str = ""
    warnings: tuple[str, ...] = ()
    epoch: int | None = None  # SOURCE_DATE_EPOCH: the creation time of the image and of its new history entries
