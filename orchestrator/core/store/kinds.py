"""Declares the kinds of objects that the store holds.

All generic code reads these declarations: snapshots, persistence, watches, lookup by name, lists, and the generic calls of
the API. docs/internals/extending.md explains how to add a kind.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Protocol

from swarm.rules.feature_levels import OLDEST
from swarm.specs.containers.secret_variables import secrets_of
from swarm.specs.containers.task_parts import configs_of, containers_of
from swarm.specs.https.routes import route_secrets
from swarm.v1 import types_pb2 as types
from swarm.v1.plugins_pb2 import Plugin
from swarm.v1.site_certificates_pb2 import SiteCertificate
from swarm.v1.sources_pb2 import Source
from swarm.v1.stacks_pb2 import Release, ReleaseFile, Stack
from swarm.v1.teams_pb2 import Team
from swarm.v1.trust_pb2 import TrustRule, VerifiedImage
from swarm.v1.users_pb2 import Credential, IdentityProvider, User

from orchestrator.core.store import rules, tables
from orchestrator.core.store.objects import StoreObject
from orchestrator.core.store.releases import ReleaseFileTable, ReleaseTable
from orchestrator.core.store.service_table import RevisionTable, ServiceTable
from orchestrator.core.store.tables import Table
from orchestrator.core.store.task_table import TaskTable
from orchestrator.core.store.teams import TeamTable, check_team


class Reference(Protocol):
    """A message in a spec that refers to an object. A request gives the name or the id, and the API fills in both."""

    id: str
    name: str


@dataclass(frozen=True, eq=False)
class Kind[ObjectT: StoreObject]:
    """How one kind of object is stored and shown. The defaults suit an object whose `spec` has a unique `name`."""

    name: str  # used in messages and requests
    message: type[ObjectT]
    table: Callable[[], Table[ObjectT]] = Table  # defines the indexes
    check: Callable[[Any, Any, Any], None] = rules.check_name_is_unique  # see `orchestrator/core/store/rules.py`
    hidden: tuple[str, ...] = ()  # paths of fields that the API never returns, for example "spec.data"
    unlisted: tuple[str, ...] = ()  # further fields that lists leave out because they are large
    # Fields that never change. An update of one of them creates a new object (`tables.VersionTable`).
    versioned: tuple[str, ...] = ()
    since: int = OLDEST  # the lowest feature level at which managers write this kind
    # Returns the references of a task spec to objects of this kind. The task's node gets these objects. Users cannot remove an
    # object while a service refers to it.
    named_by: Callable[[types.TaskSpec], Iterable[Reference]] | None = None
    on_disk: bool = True  # whether agents may write objects of this kind to their disks


type Key = tuple[Kind[Any], str]  # the kind and id of an object

KINDS: dict[str, Kind[Any]] = {}  # by name
_BY_MESSAGE: dict[type, Kind[Any]] = {}


def declare[ObjectT: StoreObject](kind: Kind[ObjectT]) -> Kind[ObjectT]:
    """Registers a kind of object, so that the store and the generic calls of the API handle it."""
    KINDS[kind.name] = _BY_MESSAGE[kind.message] = kind
    return kind


def forget(kind: Kind[Any]) -> None:
    """Removes a kind that `declare` has registered."""
    del KINDS[kind.name], _BY_MESSAGE[kind.message]


CLUSTER = declare(
    Kind(
        "cluster",
        types.Cluster,
        tables.ClusterTable,
        rules.check_no_second_cluster,
        hidden=(
            "ca.private_key_pem",
            "join_secrets",
            "unlock_key",
            "notifications.url",
            "site_keys",
            "age_key",
            "left_directories",
            "monitoring.token",
            "monitoring.key_pem",
        ),
    )
)
NODE = declare(Kind("node", types.Node, tables.NodeTable, rules.check_node))
SERVICE = declare(Kind("service", types.Service, ServiceTable, rules.check_service))
REVISION = declare(Kind("revision", types.ServiceRevision, RevisionTable, rules.allow_all))
TASK = declare(Kind("task", types.Task, TaskTable, rules.check_task))
NETWORK = declare(Kind("network", types.Network, tables.NetworkTable, rules.check_network))
VOLUME = declare(
    Kind(
        "volume",
        types.Volume,
        tables.VolumeTable,
        rules.check_volume,
        named_by=lambda task: [mount.declared for mount in task.container.mounts if mount.HasField("declared")],
    )
)
VOLUME_PATTERN = declare(Kind("volume-pattern", types.VolumePattern))

SECRET = declare(
    Kind(
        "secret",
        types.Secret,
        tables.VersionTable,
        rules.check_is_next_version,
        hidden=("spec.data",),
        versioned=("spec.data", "spec.template_driver"),
        named_by=lambda task: secrets_of(*containers_of(task)),
        on_disk=False,
    )
)
CONFIG = declare(
    Kind(
        "config",
        types.Config,
        tables.VersionTable,
        rules.check_is_next_version,
        unlisted=("spec.data",),
        versioned=("spec.data", "spec.template_driver"),
        named_by=configs_of,
        on_disk=False,
    )
)


LOGIN = declare(Kind("login", types.Login, hidden=("spec.password",), on_disk=False))

# `dispatcher.assignments.tracker` sends them to the nodes with tasks of the service.
SERVICE_LOGINS = declare(
    Kind(
        "service_login",
        types.ServiceLogins,
        tables.UnnamedTable,
        rules.allow_all,
        hidden=("logins",),
        on_disk=False,
    )
)

# `dispatcher.assignments.tracker` sends them to the nodes that keep them.
IMAGE = declare(Kind("image", types.Image, tables.ImageTable, rules.allow_all))

TRUST_RULE = declare(Kind("trust-rule", TrustRule))
VERIFIED_IMAGE = declare(Kind("verified_image", VerifiedImage, tables.UnnamedTable, rules.allow_all))

# All nodes get them with the settings of their sessions.
PLUGIN = declare(Kind("plugin", Plugin, hidden=("spec.settings",), on_disk=False))

# Proxy nodes get those that are in use.
SITE_CERTIFICATE = declare(Kind("site_certificate", SiteCertificate, hidden=("private_key_pem",), on_disk=False))

TEAM = declare(Kind("team", Team, TeamTable, check_team, hidden=("notifications", "age_key")))

STACK = declare(Kind("stack", Stack))
RELEASE = declare(
    Kind(
        "release",
        Release,
        ReleaseTable,
        rules.allow_all,
        hidden=("logins", "opened"),
        unlisted=("contents",),
    )
)
RELEASE_FILE = declare(Kind("release_file", ReleaseFile, ReleaseFileTable, rules.allow_all, hidden=("data",)))
SOURCE = declare(
    Kind(
        "source",
        Source,
        hidden=("spec.password", "spec.ssh_key", "spec.webhook_hash"),
        unlisted=("status.log",),
    )
)

USER = declare(Kind("user", User))
CREDENTIAL = declare(
    Kind(
        "credential",
        Credential,
        tables.UnnamedTable,
        rules.allow_all,
        hidden=("secret_hash", "site_cookies"),
    )
)
PROVIDER = declare(Kind("provider", IdentityProvider, hidden=("spec.client_secret", "spec.device_client_secret")))


def kind_of(obj: StoreObject) -> Kind[Any]:
    return _BY_MESSAGE[type(obj)]


def key_of(obj: StoreObject) -> Key:
    return _BY_MESSAGE[type(obj)], obj.id


def references_in_task_spec(task: types.TaskSpec) -> Iterator[tuple[Kind[Any], Reference]]:
    """A task spec's references to volumes, secrets and configs (the kinds with `named_by`), each with its kind."""
    for kind in KINDS.values():
        if kind.named_by is not None:
            for reference in kind.named_by(task):
                yield kind, reference


def keys_used_by_task(task: types.TaskSpec) -> Iterator[Key]:
    """The keys of the volumes, secrets and configs that a stored task spec refers to."""
    return ((kind, reference.id) for kind, reference in references_in_task_spec(task))


def keys_used_by_service(spec: types.ServiceSpec) -> Iterator[Key]:
    """The keys of the objects that a stored service spec refers to in its task spec, and of the secrets of its routes."""
    yield from keys_used_by_task(spec.task)
    yield from ((SECRET, secret.id) for secret in route_secrets(spec.routes))
