"""Reports expiring certificates, networks that run out of addresses, unfinished upgrades and undelivered notifications."""

import ipaddress
from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.identity.keys import expiry
from swarm.rules.feature_levels import HEARTBEAT_LABEL, UPGRADE_LABEL
from swarm.text.advice import swarmctl
from swarm.text.expiry import describe_expiry
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.allocator.networks import DEFAULT_POOLS, DEFAULT_PREFIX_LENGTH
from orchestrator.core.identity import rotation
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import CRITICAL, NOTE, WARNING, Observed, OpenKind, finding
from orchestrator.features.findings.network.subnets import advice_to_replace_network

DAY = 86400.0
EXPIRES_SOON = 14 * DAY
CA_EXPIRES_SOON = 90 * DAY  # all nodes need new certificates then
NEARLY_FULL_SHARE = 0.9  # share of a network's addresses in use
SMALL_POOLS = 10  # networks
MAX_NAMED = 3  # nodes of one version that are named
_UPGRADE = swarmctl("swarm upgrade")


def swarm_findings(snapshot: Snapshot, observed: Observed, now: float) -> Iterator[Finding]:
    if snapshot.cluster is not None:
        yield from _ca_expiry_and_rotation_findings(snapshot, snapshot.cluster, now)
        yield from _expiring_certificate_findings(snapshot.cluster, now)
        yield from _nearly_full_address_pool_findings(snapshot, snapshot.cluster.spec)
        yield from _unfinished_upgrade_findings(snapshot.cluster)
    yield from _nearly_full_network_findings(snapshot)
    yield from _mixed_version_findings(snapshot)
    for team, why in sorted(observed.undelivered.items()):
        command = swarmctl("swarm notify --team {}", team or None)
        problem = f"{'gets no notifications' if team else 'Notifications do not arrive'}: {why}"
        advice = f"{command} sends a test; {command} URL changes the receiver"
        yield finding("team" if team else "swarm", team, "notifications", problem, advice)


def _ca_expiry_and_rotation_findings(snapshot: Snapshot, cluster: types.Cluster, now: float) -> Iterator[Finding]:
    left = CA_EXPIRES_SOON
    if cluster.ca.certificate_pem:
        left = expiry(cluster.ca.certificate_pem) - now
    if left < CA_EXPIRES_SOON:
        yield finding(
            "certificate",
            "",
            "ca-expiring",
            f"The certificate of the swarm's CA {describe_expiry(left)}",
            swarmctl("swarm ca --rotate"),
            severity=CRITICAL if left < EXPIRES_SOON else WARNING,
        )
    waiting = rotation.progress(snapshot)
    if waiting is not None and waiting.waiting_for:
        yield finding(
            "certificate",
            "",
            "ca-rotation",
            f"The rotation of the CA waits for {some_of(waiting.waiting_for)}",
            "start swarmd on these nodes, or remove them from the swarm",
            severity=NOTE,
        )


def _expiring_certificate_findings(cluster: types.Cluster, now: float) -> Iterator[Finding]:
    newest: dict[tuple[str, str], types.IssuedCertificate] = {}
    for certificate in cluster.certificates:
        key = certificate.name, certificate.role
        other = newest.get(key)
        if not certificate.HasField("revoked_at") and (
            other is None or seconds_of(certificate.expires_at) > seconds_of(other.expires_at)
        ):
            newest[key] = certificate
    for (name, role), certificate in sorted(newest.items()):
        left = seconds_of(certificate.expires_at) - now
        if 0 < left < EXPIRES_SOON:
            yield finding(
                "certificate",
                name,
                OpenKind(f"{role}-expiring"),
                f"({role}) {describe_expiry(left)}",
                swarmctl(
                    "cert issue --role {} --address {} --output DIRECTORY {}",
                    role,
                    "ADDRESS" if role == "server" else None,
                    name,
                ),
            )


def _nearly_full_address_pool_findings(snapshot: Snapshot, spec: types.ClusterSpec) -> Iterator[Finding]:
    length = spec.subnet_prefix_length or DEFAULT_PREFIX_LENGTH
    pools = [ipaddress.IPv4Network(pool, strict=False) for pool in spec.address_pools or DEFAULT_POOLS]
    room = sum(1 << max(0, length - pool.prefixlen) for pool in pools)
    used = sum(bool(network.subnet and not network.spec.subnet) for network in snapshot.networks)
    if used >= room * NEARLY_FULL_SHARE:
        yield finding(
            "network",
            "",
            "pools-exhausted",
            f"The swarm's address pools have room for {room} networks, and {used} are in use",
            f"{swarmctl('network create --subnet CIDR NAME')} uses addresses outside the pools; "
            f"{swarmctl('network prune')} frees the addresses of unused networks",
            severity=WARNING if room >= SMALL_POOLS else NOTE,  # the operator chose small pools on purpose
        )


def _nearly_full_network_findings(snapshot: Snapshot) -> Iterator[Finding]:
    for network in sorted(snapshot.networks, key=lambda network: network.spec.name):
        if not network.subnet:
            continue
        size = ipaddress.IPv4Network(network.subnet, strict=False).num_addresses
        room = max(1, size - 3)  # without the network, broadcast and gateway addresses
        used = len(snapshot.tasks.addresses(network.id))
        if used >= room * NEARLY_FULL_SHARE:
            yield finding(
                "network",
                network.spec.name,
                "crowded",
                f"has few free addresses: {used} of {room} in {network.subnet} are in use",
                advice_to_replace_network(snapshot, network, larger=True),
            )


def _unfinished_upgrade_findings(cluster: types.Cluster) -> Iterator[Finding]:
    labels = cluster.spec.labels
    if HEARTBEAT_LABEL in labels:
        yield finding(
            "swarm",
            "",
            "upgrade-running",
            "An upgrade is running or was interrupted. Until it ends, the swarm notices failed hosts later than usual",
            f"if it was interrupted, run the same `{_UPGRADE}` again",
            severity=NOTE,
        )
    if UPGRADE_LABEL in labels:
        yield finding(
            "swarm",
            "",
            "upgrade-unfinished",
            f"The upgrade to {labels[UPGRADE_LABEL]} is not finished, so features that need a higher feature level stay off",
            swarmctl("swarm upgrade --finish") + ", once all nodes run that version; or go back with --rollback",
            severity=NOTE,
        )


def _mixed_version_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Yields a note if the nodes run different versions, which is normal during an upgrade."""
    is_unfinished = snapshot.cluster is not None and UPGRADE_LABEL in snapshot.cluster.spec.labels
    hosts: dict[str, list[str]] = {}
    for node in sorted(snapshot.nodes, key=node_name):
        if node.status.state == types.NODE_STATE_READY and node.description.engine_version:
            hosts.setdefault(node.description.engine_version, []).append(node_name(node))
    if len(hosts) > 1:
        parts = [
            f"{version} on {', '.join(names) if len(names) <= MAX_NAMED else f'{len(names)} nodes'}"
            for version, names in sorted(hosts.items())
        ]
        yield finding(
            "swarm",
            "",
            "mixed-versions",
            f"The nodes run different versions: {'; '.join(parts)}",
            f"{_UPGRADE}, or: {swarmctl('swarm upgrade --rollback')}" if is_unfinished else _UPGRADE,
            severity=NOTE,
        )
