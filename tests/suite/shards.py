"""The shards: named parts of the tests outside the gate. Each should take at most 15 minutes on two cores.

`ageing` takes longer, because it needs one lab for all its 2,500 deployments.

A test file belongs to the first shard that has a pattern for it. The last shard of each directory takes the remaining
files, so a new file needs no entry. In a pattern, `*` also matches `/`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from fnmatch import fnmatch


@dataclass(frozen=True)
class Shard:
    name: str
    tests: str  # patterns below tests/, separated by spaces
    sources: str = ""  # patterns of the files that it tests most; without any, every change touches it


_RELEASES = "orchestrator/stacks/* orchestrator/features/delivery/* orchestrator/backups/*"
_CORE = " ".join(f"orchestrator/core/{name}/*" for name in ("controllers", "scheduler", "allocator", "services"))
_NODES = (
    "orchestrator/core/raft/* orchestrator/manager/* orchestrator/core/dispatcher/* orchestrator/core/identity/* agent/node/* "
    "agent/session/*"
)
_SERVERS = "orchestrator/servers/* tests/support/servers/*"

SHARDS = (
    Shard("unit", "unit/*"),
    Shard("integration", "integration/*"),
    Shard("raft", "simulation/raft/*", "orchestrator/core/raft/*"),
    Shard(
        "control-plane",
        "simulation/control_plane/*",
        f"{_CORE} {_RELEASES} orchestrator/features/findings/* orchestrator/features/forecast/* orchestrator/core/dispatcher/*",
    ),
    Shard(
        "swarm",
        "simulation/swarm/*",
        f"{_CORE} {_RELEASES} orchestrator/manager/* orchestrator/api/* agent/tasks/* agent/volumes/*",
    ),
    Shard("simulation", "simulation/*"),
    Shard(
        "servers-setup",
        "cluster/servers/test_setup.py cluster/servers/test_journey.py cluster/servers/test_refusals.py",
        _SERVERS,
    ),
    Shard(
        "first-hour",
        "cluster/servers/test_first_hour.py",
        "README.md orchestrator/lab/* tests/support/servers/* docs/guides/servers.md",
    ),
    Shard("servers-package", "cluster/servers/test_package.py cluster/servers/test_firewalls.py", _SERVERS),
    Shard("servers-upgrade", "cluster/servers/test_upgrade.py", _SERVERS),
    Shard(
        "servers-live",
        "cluster/servers/test_going_live.py cluster/servers/test_site.py cluster/servers/test_floating*",
        f"{_SERVERS} docs/guides/going-live.md",
    ),
    Shard(
        "servers-reboots",
        "cluster/servers/test_containers.py cluster/servers/test_drift.py cluster/servers/test_shutdown.py",
        f"{_SERVERS} agent/node/*",
    ),
    Shard(
        "clusters",
        "cluster/test_examples_clusters.py cluster/servers/test_clusters.py",
        f"{_CORE} {_SERVERS} compose-examples/etcd/* compose-examples/queue/* tests/support/clusters.py",
    ),
    Shard("servers", "cluster/servers/*test_*", f"{_SERVERS} agent/node/*"),
    Shard("soak", "cluster/test_soak.py", f"{_RELEASES} tests/soak/* compose-examples/production/*"),
    Shard(
        "ageing",
        "cluster/test_ageing.py",
        "agent/node/cleanup.py agent/images/* agent/logs/* orchestrator/core/images/*",
    ),
    Shard(
        "postgres-ha", "cluster/test_examples_postgres_ha.py", "compose-examples/postgres-ha/* compose-examples/base/*"
    ),
    Shard("examples", "cluster/test_examples* cluster/test_kubernetes.py", "compose-examples/* orchestrator/stacks/*"),
    Shard("compatibility", "cluster/compatibility/test_*"),
    Shard("like-docker", "cluster/like_docker/test_*", f"{_CORE} orchestrator/docker* orchestrator/cli/*"),
    Shard("upgrades", "cluster/test_upgrades.py", "orchestrator/manager/* agent/node/*"),
    Shard(
        "https",
        "cluster/https/*test_*",
        "agent/proxy/* orchestrator/features/https/* orchestrator/console/* docs/guides/*",
    ),
    Shard(
        "networks",
        "cluster/encryption/*test_* cluster/ipv6/*test_* cluster/*_networks.py cluster/test_dns.py cluster/test_drift.py "
        "cluster/test_forwarding.py cluster/test_overlay.py cluster/test_providers.py cluster/test_published_ports.py "
        "cluster/test_vip.py cluster/test_outside_clients.py",
        "agent/network/* orchestrator/core/allocator/*",
    ),
    Shard(
        "teams",
        "cluster/test_team* cluster/test_attacks.py cluster/test_audit.py cluster/test_contexts.py cluster/test_users.py",
        "orchestrator/core/teams/* orchestrator/core/identity/*",
    ),
    Shard("guides-data", "cluster/test_data_guides.py", f"{_RELEASES} docs/guides/*"),
    Shard("guides", "cluster/test_*_guide.py", f"{_RELEASES} orchestrator/features/findings/* docs/guides/*"),
    Shard("rehearsals", "cluster/test_clone* cluster/test_rehearsal*", _RELEASES),
    Shard(
        "stacks",
        "cluster/test_stack* cluster/test_following* cluster/test_previews.py cluster/test_release* "
        "cluster/test_one_way.py cluster/test_sops.py",
        _RELEASES,
    ),
    Shard(
        "images",
        "cluster/differential/test_* cluster/test_build* cluster/test_*image* cluster/test_layer* cluster/test_patches.py "
        "cluster/test_registry*",
        "agent/images/* orchestrator/core/images/*",
    ),
    Shard(
        "volumes",
        "cluster/test_volume* cluster/test_backups.py cluster/test_database* cluster/test_plugins.py "
        "cluster/test_power_cuts.py",
        "agent/volumes/* agent/plugins/* orchestrator/*/volumes/* orchestrator/backups/*",
    ),
    Shard(
        "containers",
        "cluster/test_docker* cluster/test_standalone* cluster/test_container* cluster/test_engine* cluster/test_freezing* "
        "cluster/test_runtime.py cluster/differential/engine/test_*",
        "agent/containers/* agent/runtime/* agent/standalone/* agent/exec/* agent/logs/* orchestrator/docker*",
    ),
    Shard("bad-network", "cluster/test_bad_network.py", f"{_NODES} orchestrator/core/controllers/* agent/network/*"),
    Shard(
        "leases",
        "cluster/test_leases.py",
        "agent/tasks/* agent/volumes/* orchestrator/core/controllers/* orchestrator/core/dispatcher/*",
    ),
    Shard("thin-links", "cluster/test_thin_links.py", "proto/swarm/rpc/* agent/images/* agent/volumes/replication/*"),
    Shard(
        "node-faults",
        "cluster/test_failures.py cluster/test_silent_nodes.py cluster/test_*_hosts.py cluster/test_own_faults.py",
        _NODES,
    ),
    Shard(
        "nodes",
        "cluster/test_managers.py cluster/test_consensus.py cluster/test_autolock.py cluster/test_certificates.py "
        "cluster/test_leaving.py cluster/test_*join* cluster/test_large_swarm.py cluster/test_session* "
        "cluster/test_new_addresses.py",
        _NODES,
    ),
    Shard(
        "operations",
        "cluster/test_dashboard.py cluster/test_monitoring.py cluster/test_doctor.py cluster/test_status.py "
        "cluster/test_system.py cluster/test_overview.py cluster/test_log* cluster/test_labs.py cluster/test_readme.py "
        "cluster/test_guide.py cluster/test_bad_links.py",
        "orchestrator/monitoring/* orchestrator/prometheus/* orchestrator/features/findings/* "
        "orchestrator/features/notifications/* agent/logs/* docs/* *.md",
    ),
    Shard(
        "pods",
        "cluster/test_pod* cluster/test_sidecars.py cluster/test_readiness.py cluster/test_stopping.py",
        f"{_CORE} agent/tasks/* orchestrator/stacks/compose/*",
    ),
    Shard("services", "cluster/*test_*", f"{_CORE} agent/tasks/* agent/containers/* agent/exec/* agent/logs/*"),
)


def shard_of(path: str) -> Shard | None:
    """The shard of a test file, by its path in the repository."""
    return next((shard for shard in SHARDS if _matches(path, shard.tests, "tests/")), None)


def touched_by(paths: Iterable[str]) -> list[Shard]:
    """The shards that a change of these files calls for. A file that no shard names may affect all of them."""
    touched: set[Shard] = set()
    for path in paths:
        naming = {shard for shard in SHARDS if _matches(path, shard.sources) or shard == shard_of(path)}
        touched |= {shard for shard in SHARDS if shard in naming or not naming or not shard.sources}
    return [shard for shard in SHARDS if shard in touched]


def _matches(path: str, patterns: str, prefix: str = "") -> bool:
    return any(fnmatch(path, prefix + pattern) for pattern in patterns.split())
