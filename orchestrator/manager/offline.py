"""Works on a manager's state while no manager runs: recovery after a lost quorum, and restoring a snapshot.

* `recover` makes this manager the only one. It keeps everything that is in its log.
* `restore` creates a cluster of one manager from a snapshot file. A new host gets a certificate from the snapshot's CA.
  On a manager of the same cluster, the old log is moved aside.
* `inspect` describes a snapshot file.

`recover` and `restore` both cut the cluster's history, so they leave a marker (`Cut`) for the next start of the manager.
When that manager leads, it first raises the cluster's epoch and removes the nodes of the other managers (`commit_cut`).
Agents follow the higher epoch and refuse the old one. A snapshot cannot know what was revoked after it, so a restore also
ends all sessions and tokens, and replaces the join tokens.

A manager of the old history that comes back is refused with `HistoryCut` and stops. The file `manager/superseded` then
prevents it from starting again until its host leaves the swarm or is itself recovered.
"""

import json
import logging
import shutil
import sys
import tempfile
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import FailedPrecondition, InternalError, InvalidArgument
from swarm.basics.ids import IdSource
from swarm.host.durable import write_atomically
from swarm.host.paths import exists
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role
from swarm.identity.tokens import new_secret
from swarm.network.addresses import join_address
from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.rules.restores import is_isolated, isolating_from
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import Member
from orchestrator.core.identity import unlock_key
from orchestrator.core.identity.authority import RootAuthority
from orchestrator.core.identity.joins import check_data_path_address
from orchestrator.core.identity.membership import new_node, require_cluster, split_advertised_address
from orchestrator.core.identity.revocation import revoke_node
from orchestrator.core.identity.users import credentials
from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.raft import recovery
from orchestrator.core.raft.disk import LocalDirectory
from orchestrator.core.store import (
    Change,
    Create,
    Remove,
    Snapshot,
    Store,
    Transactions,
    Update,
    copy_of,
    kinds,
    merge_changes,
)
from orchestrator.core.store.persistence import load
from orchestrator.core.volumes.removed_nodes import record_data_of_removed_node
from orchestrator.manager.keys import ManagerKeys, has_log
from orchestrator.manager.options import ManagerPaths, OfflineOptions
from orchestrator.manager.pidfile import locked

log = logging.getLogger(__name__)

COPY_ATTEMPTS = 3  # attempts to copy a log that its manager is still writing
REPLACED = "raft.replaced"  # the old log that a restore moved aside
RESTORING = "raft.restoring"  # the new log while it is being written


@dataclass(frozen=True)
class Cut:
    """The first change that a recovered or restored manager must commit."""

    request_id: str  # ensures that the change is committed only once
    node_id: str
    hostname: str
    address: str  # HOST:PORT of the cluster port
    seen_epoch: int = 0  # the highest epoch that this host's agent has seen
    is_restore: bool = False

    def write(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_atomically(path, json.dumps(asdict(self)).encode())


def read_cut(path: Path) -> Cut | None:
    """The stored marker, or None if there is none. Raises InternalError if it is damaged."""
    try:
        return Cut(**json.loads(path.read_bytes()))
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError) as error:
        raise InternalError(f"{path} cannot be read: {error}; recover or restore this manager again") from error


# ------------------------------------------------------------------------------------------------------------ recovering


def recover(options: OfflineOptions, ids: IdSource) -> dict[str, Any]:
    """Makes this manager the only one. With `dry_run`, it only reports the effect, and a manager may be running.

    Raises FailedPrecondition if this host is no manager, AlreadyExists if a manager is running.
    """
    paths = options.paths
    keys = keys_of(paths)
    member = _member(options, keys)
    if not has_log(paths):
        raise FailedPrecondition(f"{paths.raft} holds no log; recover on a host that was a manager")
    if options.dry_run:
        found = _dry_run(paths, member, keys)
    else:
        with locked(paths.pid_file):
            _write_marker(options, member, ids)
            found = recovery.force_new_cluster(paths.raft, member, dry_run=False, data_key=keys.log_key)
            paths.superseded.unlink(missing_ok=True)  # only now, because the manager must not start with its old log
    return {
        "node_id": member.node_id,
        "last_index": found.last_index,
        "term": found.term,
        "lost": [{"node_id": other.node_id, "address": other.address} for other in found.lost],
    }


def _dry_run(paths: ManagerPaths, member: Member, keys: ManagerKeys) -> Any:
    """Tries the recovery on a copy. Opening a log modifies it, and a running manager may be using the original."""
    for attempt in range(COPY_ATTEMPTS):
        with tempfile.TemporaryDirectory(prefix="recovery-", dir=paths.manager) as directory:
            copy = Path(directory) / "raft"
            try:
                shutil.copytree(paths.raft, copy)
            except shutil.Error:  # files disappeared because the log was compacted
                if attempt == COPY_ATTEMPTS - 1:
                    raise FailedPrecondition(
                        f"{paths.raft} changes too fast to be copied, so this manager is healthy"
                    ) from None
                continue
            return recovery.force_new_cluster(copy, member, dry_run=True, data_key=keys.log_key)
    raise AssertionError("the loop returns or raises")


def _write_marker(options: OfflineOptions, member: Member, ids: IdSource) -> None:
    cut = Cut(ids(), member.node_id, options.hostname, member.address, options.seen_epoch, options.command == "restore")
    cut.write(options.paths.recovery)


def keys_of(paths: ManagerPaths) -> ManagerKeys:
    """The manager's keys. If they are locked, the unlock key is the first line of stdin."""
    locked = exists(paths.certificates.locked_manager)
    return ManagerKeys(paths, unlock_key.parse(sys.stdin.readline()) if locked else b"")


def _member(options: OfflineOptions, keys: ManagerKeys) -> Member:
    me = keys().peer
    if me.role is not Role.MANAGER:
        raise FailedPrecondition("this node is a worker; recover on a host that was a manager")
    return Member(me.name, join_address(options.advertise, options.cluster_port))


# ------------------------------------------------------------------------------------------------------------- snapshots


def inspect(path: Path) -> dict[str, Any]:
    """Reads and checks a whole snapshot file and describes its content. Raises InvalidArgument."""
    summary, snapshot = _read(path)
    cluster = require_cluster(snapshot)
    return {
        "cluster_id": cluster.id,
        "cluster_name": cluster.spec.name,
        "epoch": cluster.epoch,
        "feature_level": max(1, cluster.feature_level),  # the first release stored none
        "index": summary.index,
        "term": summary.term,
        "state_bytes": summary.state_bytes,
        "managers": [{"node_id": member.node_id, "address": member.address} for member in summary.members],
        **{f"{kind.name}s": len(snapshot.table(kind)) for kind in kinds.KINDS.values() if kind is not kinds.CLUSTER},
    }


def _read(path: Path) -> tuple[Any, Snapshot]:
    summary = recovery.inspect(path)
    snapshot, *_ = load(summary.index, recovery.read_saved_state(path))
    if snapshot.cluster is None:
        raise InvalidArgument(f"{path} holds the snapshot of a cluster that was not initialized")
    return summary, snapshot


def restore(options: OfflineOptions, clock: Clock, ids: IdSource) -> dict[str, Any]:
    """Creates a cluster of one manager from a snapshot file.

    Raises FailedPrecondition if this host is a worker or belongs to another cluster, AlreadyExists if a manager runs.
    """
    paths, path = options.paths, options.file
    assert path is not None
    _, snapshot = _read(path)
    cluster = require_cluster(snapshot)
    with locked(paths.pid_file):
        if paths.certificates.are_stored():
            member = _member(options, keys := keys_of(paths))
            if keys().peer.cluster_id != cluster.id:
                raise FailedPrecondition(
                    f"{path} is a snapshot of swarm {cluster.id}, and this host belongs to another one; leave that first "
                    "(`swarmctl swarm leave`)"
                )
        else:
            if options.data_path_address:
                check_data_path_address(snapshot, options.hostname, options.data_path_address)
            member = _new_identity(options, cluster, clock, ids)
            keys = keys_of(paths)
        paths.manager.mkdir(parents=True, exist_ok=True, mode=0o700)
        made = paths.manager / RESTORING
        shutil.rmtree(made, ignore_errors=True)
        made.mkdir(mode=0o700)
        recovery.restore(path, made, member, data_key=keys.log_key)
        _write_marker(options, member, ids)  # only now: if the restore failed, the old manager would act on this marker
        _put_in_place(made, paths)
        paths.bootstrap.unlink(missing_ok=True)
        paths.superseded.unlink(missing_ok=True)
    after = copy_of(cluster)
    _mark_standby(after, snapshot, member.node_id, member.address)
    return {
        "node_id": member.node_id,
        "standby": is_on_standby(after),
        "isolated": is_isolated(after),
        "user_names": sorted(user.spec.name for user in snapshot.table(kinds.USER) if not user.spec.disabled),
        "provider_names": sorted(provider.spec.name for provider in snapshot.table(kinds.PROVIDER)),
        **inspect(path),
    }


def _new_identity(options: OfflineOptions, cluster: types.Cluster, clock: Clock, ids: IdSource) -> Member:
    """Creates a key, and a certificate from the snapshot's CA."""
    authority, node_id = RootAuthority.from_cluster(cluster), ids()
    keys = new_key_and_request(options.hostname)
    chain = authority.issue_node_certificate(keys.csr_pem, node_id, types.NODE_ROLE_MANAGER, now=clock.wall())
    options.paths.certificates.write(keys.key_pem, chain, authority.certificate_pem)
    return Member(node_id, join_address(options.advertise, options.cluster_port))


def _put_in_place(made: Path, paths: ManagerPaths) -> None:
    """Moves the old log aside and puts the new one in its place.

    A restore that is killed at any point can be repeated. The old log is then either still in its place or moved aside.
    """
    if exists(paths.raft):
        replaced = paths.manager / REPLACED
        shutil.rmtree(replaced, ignore_errors=True)
        paths.raft.rename(replaced)
    made.rename(paths.raft)
    LocalDirectory(paths.manager).sync()


# -------------------------------------------------------------------------------------------------- the manager afterwards


def cut_changes(snapshot: Snapshot, cut: Cut, now: float) -> list[Change]:
    """Raises the epoch, updates this manager's node, and removes the nodes of all other managers.

    On a host that the snapshot does not know, the swarm goes on standby. `now` is the wall clock. Pure.
    """
    cluster = copy_of(require_cluster(snapshot))
    cluster.epoch = _next_epoch(cluster.epoch, cut.seen_epoch, now)
    cluster.restored_epoch = cluster.epoch
    _mark_standby(cluster, snapshot, cut.node_id, cut.address)
    is_elsewhere = _is_elsewhere(snapshot, cut.node_id, cut.address)
    others: list[Change] = []
    data: list[Change] = []
    for node in sorted(snapshot.nodes, key=lambda node: node.number):
        if node.id != cut.node_id and types.NODE_ROLE_MANAGER in (node.role, node.spec.desired_role):
            revoke_node(cluster, node.id, now, epoch=cluster.epoch)
            others.append(Remove(kinds.NODE, node.id))
            data += record_data_of_removed_node(snapshot.with_changes(data), node, now)
        elif is_elsewhere and node.status.state != types.NODE_STATE_DOWN:
            others.append(_down(node, now))
    return [*_own_node(snapshot, cluster, cut), Update(cluster), *others, *merge_changes(data)]


def _is_elsewhere(snapshot: Snapshot, node_id: str, address: str) -> bool:
    """Whether this manager is a new host that has no former manager's address."""
    return node_id not in snapshot.nodes and all(node.manager.address != address for node in snapshot.nodes)


def _mark_standby(cluster: types.Cluster, snapshot: Snapshot, node_id: str, address: str) -> None:
    """Labels `cluster` if this manager is a new host. The snapshot of an isolated swarm stays isolated."""
    if node_id not in snapshot.nodes and not is_isolated(cluster):
        is_elsewhere = _is_elsewhere(snapshot, node_id, address)
        cluster.spec.labels[RESTORED_LABEL] = isolating_from(cluster.next_node_number) if is_elsewhere else "true"


def _down(worker: types.Node, now: float) -> Change:
    """The change that marks a worker as down, because it cannot find this manager.

    While it counted as ready, requests would go to its tasks in the original."""
    changed = copy_of(worker)
    changed.status.state, changed.status.message = types.NODE_STATE_DOWN, "the swarm was restored at another address"
    changed.status.since.CopyFrom(timestamp(now))
    return Update(changed)


def _next_epoch(held: int, seen: int, now: float) -> int:
    """An epoch that is higher than any that was ever used.

    The highest known epoch plus one is not enough. If a snapshot is restored twice, it does not know the epoch of the
    first restore, and nodes that saw that epoch would refuse the second one. So the epoch is the current time in
    seconds. If the clock is behind, it is the highest known epoch plus one.
    """
    return max(int(now), held + 1, seen + 1)


def _own_node(snapshot: Snapshot, cluster: types.Cluster, cut: Cut) -> Iterable[Change]:
    """Updates this manager's node, or creates it if the snapshot does not contain it.

    `cluster` supplies the number of a new node.
    """
    own = snapshot.nodes.get(cut.node_id)
    if own is None:
        node = new_node(
            node_id=cut.node_id,
            number=cluster.next_node_number,
            role=types.NODE_ROLE_MANAGER,
            hostname=cut.hostname,
            address=cut.address,
            availability=types.AVAILABILITY_ACTIVE,
        )
        cluster.next_node_number += 1
        kept = [revoked for revoked in cluster.revoked_nodes if revoked.node_id != cut.node_id]
        del cluster.revoked_nodes[:]
        cluster.revoked_nodes.extend(kept)
        return [Create(node)]
    changed = copy_of(own)
    changed.role = changed.spec.desired_role = types.NODE_ROLE_MANAGER
    changed.manager.address = cut.address
    changed.description.address = split_advertised_address(cut.address)[0]
    return [Update(changed)] if changed != own else []


def _revocations(snapshot: Snapshot) -> list[Change]:
    """Ends all invitations, sessions and tokens, and replaces the join tokens. They may not fit into one transaction."""
    cluster = copy_of(require_cluster(snapshot))
    cluster.join_secrets.worker, cluster.join_secrets.manager = new_secret(), new_secret()
    return [Update(cluster), *credentials.end_all(snapshot)]


async def commit_cut(
    paths: ManagerPaths, store: Store, transactions: Transactions, members: Sequence[Member], now: float
) -> None:
    """Commits the change that a recovery or restore left behind, then deletes the marker. Runs on the leader."""
    cut = read_cut(paths.recovery)
    if cut is None:
        return
    if [member.node_id for member in members] != [cut.node_id]:
        log.warning("%s is ignored: a recovery was started and did not finish", paths.recovery)
    else:
        if cut.is_restore:
            await transactions.commit_in_parts(_revocations(store.snapshot()))
        await transactions.commit(cut_changes(store.snapshot(), cut, now), request_id=cut.request_id)
        log.warning(
            "this manager is now the only one: epoch %d; the other managers' nodes were removed",
            require_cluster(store.snapshot()).epoch,
        )
    paths.recovery.unlink(missing_ok=True)
