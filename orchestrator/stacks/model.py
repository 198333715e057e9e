"""A stack as its files describe it, and the objects that the swarm has now."""

from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any, Literal

from swarm.basics.names import STACK_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import ReleasePolicy

Kind = Literal["network", "volume", "secret", "config", "service"]
KINDS: tuple[Kind, ...] = ("network", "volume", "secret", "config", "service")  # in the order of creation


@dataclass(frozen=True)
class Build:
    """An image that is built before the services are deployed."""

    image: str
    context: str  # a directory or a URL
    dockerfile: str  # relative to the context; empty: the default name
    text: str  # instead of a dockerfile
    arguments: Mapping[str, str]
    target: str
    no_cache: bool
    tags: tuple[str, ...]  # further names, also the images of other services with the same build
    labels: Mapping[str, str] = field(default_factory=dict)
    contexts: Mapping[str, str] = field(default_factory=dict)  # by name: a directory, a URL or docker-image://IMAGE
    secrets: Mapping[str, str | bytes] = field(default_factory=dict, repr=False)  # by id: a path, or the content
    ssh: Mapping[str, str] = field(default_factory=dict)  # by id: a socket or a key; empty: the user's agent
    network: str = ""
    hosts: tuple[str, ...] = ()  # NAME:ADDRESS
    shm_size_bytes: int = 0
    ulimits: tuple[str, ...] = ()  # NAME=SOFT:HARD
    pull: bool = False
    no_cache_stages: tuple[str, ...] = ()
    platforms: tuple[str, ...] = ()


@dataclass
class Stack:
    """The specs of a project. `external`: (kind, name) of objects that must exist already."""

    name: str
    directory: str = ""  # of the project, on the user's machine
    builds: list[Build] = field(default_factory=list)  # each after those whose images it uses
    networks: list[types.NetworkSpec] = field(default_factory=list)
    volumes: list[types.VolumeSpec] = field(default_factory=list)  # only those with x-copies or x-backups
    secrets: list[types.FileSpec] = field(default_factory=list)
    configs: list[types.FileSpec] = field(default_factory=list)
    services: list[types.ServiceSpec] = field(default_factory=list)  # each after those that it depends on
    external: list[tuple[Kind, str]] = field(default_factory=list)
    uncounted: Collection[str] = ()  # the services for which the files state no number of replicas
    joined_commands: Sequence[str] = ()  # the places in the files of checks and restores that have several lines
    has_manifests: bool = False  # of Kubernetes
    policy: ReleasePolicy | None = None  # `x-release`

    def specs(self, kind: Kind) -> Sequence[Any]:
        specs: Sequence[Any] = getattr(self, f"{kind}s")
        return specs

    def owns(self, spec: Any) -> bool:
        """Whether the object with this spec belongs to the stack."""
        return bool(spec.labels.get(STACK_LABEL) == self.name)


@dataclass(frozen=True)
class CurrentObjects:
    """The objects of the swarm, including those of other stacks. Of secrets and configs, only the newest versions.

    The managers never send the content of a secret, so the caller compares contents. `same_content` has the (kind, name) of
    the secrets and configs that are known to have the stack's content. All others count as changed."""

    networks: Sequence[types.Network] = ()
    volumes: Sequence[types.Volume] = ()
    secrets: Sequence[types.Secret] = ()
    configs: Sequence[types.Config] = ()
    services: Sequence[types.Service] = ()
    same_content: Collection[tuple[Kind, str]] = ()

    def objects(self, kind: Kind) -> Sequence[Any]:
        objects: Sequence[Any] = getattr(self, f"{kind}s")
        return objects

    def by_name(self, kind: Kind) -> dict[str, Any]:
        """The objects of a kind, by name.

        It leaves out services that are being removed, because their names and ports are free again."""
        return {one.spec.name: one for one in self.objects(kind) if not (kind == "service" and one.removing)}

    def unused(self, stack: Stack, kind: Kind) -> list[Any]:
        """The objects of the stack that its files no longer name, not even as external."""
        named = {spec.name for spec in stack.specs(kind)} | {name for of, name in stack.external if of == kind}
        return [one for one in self.objects(kind) if stack.owns(one.spec) and one.spec.name not in named]


def short_name(key: str) -> str:
    """The name of a service without `STACK_`, from its key in the files. A name is one DNS label, so it has no dots."""
    return key.replace(".", "-")


def becomes_attachable(spec: types.NetworkSpec, stored: types.NetworkSpec) -> bool:
    """Whether that is the only change of a network. It is the only one that a release can make."""
    changed = deepcopy(stored)
    changed.attachable = True
    return stored != spec == changed


def in_order(waits_for: Mapping[str, Collection[str]]) -> list[str]:
    """Sorts the names: each comes after those that it waits for. Leaves out names in a dependency cycle."""
    left = {name: set(others) for name, others in waits_for.items()}
    found: list[str] = []
    while ready := [name for name, others in left.items() if left.keys().isdisjoint(others)]:
        found += ready
        for name in ready:
            del left[name]
    return found
