"""Creates a new cluster: its CA, its first node and its first transaction.

`initialize` runs once, in its own process, before any manager runs. It creates the cluster's CA and this node's key and
certificate. It also writes the first transaction, which contains the CA's key, to a file that only root can read. The
manager commits this transaction when it leads and the store is empty, and then deletes the file. After that, only the
replicated state contains the CA's key.
"""

import logging
import socket
from collections.abc import Sequence
from pathlib import Path

from google.protobuf.message import DecodeError
from swarm.basics.clock import Clock
from swarm.basics.errors import AlreadyExists, FailedPrecondition, InternalError, InvalidArgument
from swarm.basics.ids import IdSource
from swarm.host import durable
from swarm.host.paths import exists
from swarm.identity.keys import new_key_and_request
from swarm.network.addresses import join_address
from swarm.v1 import store_pb2, types_pb2

from orchestrator.core.identity.authority import RootAuthority
from orchestrator.core.identity.membership import bootstrap_changes
from orchestrator.core.store import Change, Store, Transactions
from orchestrator.core.store.changes import from_action, to_action
from orchestrator.manager.migration.settings import add_defaults
from orchestrator.manager.options import InitOptions, ManagerPaths

log = logging.getLogger(__name__)

BOOTSTRAP_REQUEST = "bootstrap"  # request id of the first transaction, so that it is committed only once


class ClusterLost(FailedPrecondition):
    """This manager leads, but it has neither a state nor a first transaction."""


def initialize(options: InitOptions, *, clock: Clock, ids: IdSource) -> dict[str, str]:
    """Creates the files of a new cluster. Returns the ids of the cluster and of this node.

    Raises AlreadyExists if this host already belongs to a cluster.
    """
    paths = options.paths
    if paths.certificates.are_stored() or exists(paths.raft):
        raise AlreadyExists(
            f"{paths.state} holds the state of a swarm already; leave that swarm first (`swarmctl swarm leave`)"
        )
    spec = with_defaults(_read_spec(options.spec))
    cluster_id, node_id = ids(), ids()
    authority = RootAuthority.create(cluster_id, clock.wall())
    changes = bootstrap_changes(
        spec,
        cluster_id=cluster_id,
        authority=authority,
        node_id=node_id,
        hostname=options.hostname or socket.gethostname(),
        address=join_address(options.advertise, options.cluster_port),
        availability=types_pb2.Availability.Value(f"AVAILABILITY_{options.availability.upper()}"),
        ids=ids,
        data_path_address=options.data_path_address,
        host_networks=options.host_networks,
    )
    keys = new_key_and_request(options.hostname)
    chain = authority.issue_node_certificate(keys.csr_pem, node_id, types_pb2.NODE_ROLE_MANAGER, now=clock.wall())
    durable.make_directory(paths.manager, 0o700)
    write_bootstrap(paths.bootstrap, changes)
    paths.certificates.write(keys.key_pem, chain, authority.certificate_pem)
    return {"node_id": node_id, "cluster_id": cluster_id}


def with_defaults(given: types_pb2.ClusterSpec) -> types_pb2.ClusterSpec:
    """The spec of a new swarm."""
    spec = types_pb2.ClusterSpec()
    spec.CopyFrom(given)
    add_defaults(spec, has_teams=False)
    return spec


def _read_spec(path: Path | None) -> types_pb2.ClusterSpec:
    if path is None:
        return types_pb2.ClusterSpec()
    try:
        return types_pb2.ClusterSpec.FromString(path.read_bytes())
    except (OSError, DecodeError) as error:
        raise InvalidArgument(f"{path} is not a serialized ClusterSpec: {error}") from error


def write_bootstrap(path: Path, changes: Sequence[Change]) -> None:
    """Writes the first transaction to a file of mode 0600."""
    command = store_pb2.Command(request_id=BOOTSTRAP_REQUEST, actions=[to_action(change) for change in changes])
    durable.write_atomically(path, command.SerializeToString(), 0o600)


def read_bootstrap(path: Path) -> list[Change] | None:
    """The first transaction, or None if the file does not exist. Raises InternalError if the file is damaged."""
    try:
        command = store_pb2.Command.FromString(path.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, DecodeError) as error:
        raise InternalError(f"the first transaction of the cluster in {path} cannot be read: {error}") from error
    return [from_action(action) for action in command.actions]


async def commit_bootstrap(paths: ManagerPaths, store: Store, transactions: Transactions) -> None:
    """Commits the first transaction if the store is empty, then deletes its file. Runs on the leader.

    Raises ClusterLost if the store is empty and the file is missing, because the state directory was then lost.
    """
    changes = read_bootstrap(paths.bootstrap)
    if store.snapshot().cluster is None:
        if changes is None:
            raise ClusterLost(
                f"this manager leads an empty cluster and {paths.bootstrap} is missing: the state directory was damaged; "
                "restore it from a backup, or let the host leave the swarm and join again"
            )
        await transactions.commit(changes, request_id=BOOTSTRAP_REQUEST)
        log.info("the cluster is initialized")
    if changes is not None:
        paths.bootstrap.unlink(missing_ok=True)


def is_bootstrapping(paths: ManagerPaths) -> bool:
    """Whether this manager is the first one of a cluster whose first transaction is not committed yet."""
    return exists(paths.bootstrap)
