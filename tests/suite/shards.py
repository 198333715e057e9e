"""The shards: named parts of the tests outside the gate. Each should take at most 15 minutes on two cores.

`ageing` takes longer, because it needs one lab for all its 2,500 deployments.

A test file belongs to the first shard that has a pattern for it. The last shard of each directory takes the remaining
files, so a new file needs no entry. In a pattern, `*` also matches `/`.
"""

from dataclasses import dataclass
from fnmatch import fnmatch


@dataclass(frozen=True)
class Shard:
    name: str
    tests: str  # patterns below tests/, separated by spaces


SHARDS = (
    Shard("unit", "unit/*"),
    Shard("integration", "integration/*"),
    Shard("raft", "simulation/raft/*"),
    Shard("control-plane", "simulation/control_plane/*"),
    Shard("swarm", "simulation/swarm/*"),
    Shard("simulation", "simulation/*"),
    Shard(
        "servers-setup",
        "cluster/servers/test_setup.py cluster/servers/test_journey.py cluster/servers/test_refusals.py",
    ),
    Shard("first-hour", "cluster/servers/test_first_hour.py"),
    Shard(
        "servers-package",
        "cluster/servers/test_package.py cluster/servers/test_python.py cluster/servers/test_firewalls.py",
    ),
    Shard("servers-upgrade", "cluster/servers/test_upgrade.py"),
    Shard(
        "servers-live", "cluster/servers/test_going_live.py cluster/servers/test_site.py cluster/servers/test_floating*"
    ),
    Shard(
        "servers-reboots",
        "cluster/servers/test_containers.py cluster/servers/test_drift.py cluster/servers/test_shutdown.py",
    ),
    Shard("clusters", "cluster/test_examples_clusters.py cluster/servers/test_clusters.py"),
    Shard("servers", "cluster/servers/*test_*"),
    Shard("soak", "cluster/test_soak.py"),
    Shard("ageing", "cluster/test_ageing.py"),
    Shard("postgres-ha", "cluster/test_examples_postgres_ha.py"),
    Shard("examples", "cluster/test_examples* cluster/test_kubernetes.py"),
    Shard("compatibility", "cluster/compatibility/test_*"),
    Shard("like-docker", "cluster/like_docker/test_*"),
    Shard("upgrades", "cluster/test_upgrades.py"),
    Shard("figures", "cluster/https/test_figures.py"),
    Shard("https", "cluster/https/*test_*"),
    Shard(
        "networks",
        "cluster/encryption/*test_* cluster/ipv6/*test_* cluster/*_networks.py cluster/test_dns.py cluster/test_drift.py "
        "cluster/test_forwarding.py cluster/test_overlay.py cluster/test_providers.py cluster/test_published_ports.py "
        "cluster/test_vip.py cluster/test_outside_clients.py cluster/test_port_ranges.py cluster/test_strays.py",
    ),
    Shard(
        "teams",
        "cluster/test_team* cluster/test_attacks.py cluster/test_audit.py cluster/test_contexts.py cluster/test_users.py",
    ),
    Shard("guides-data", "cluster/test_data_guides.py"),
    Shard("guides", "cluster/test_*_guide.py"),
    Shard("rehearsals", "cluster/test_clone* cluster/test_rehearsal*"),
    Shard(
        "stacks",
        "cluster/test_stack* cluster/test_following* cluster/test_previews.py cluster/test_release* "
        "cluster/test_one_way.py cluster/test_sops.py",
    ),
    Shard(
        "images",
        "cluster/differential/test_* cluster/test_build* cluster/test_*image* cluster/test_layer* cluster/test_patches.py "
        "cluster/test_registry*",
    ),
    Shard(
        "volumes",
        "cluster/test_volume* cluster/test_backups.py cluster/test_database* cluster/test_plugins.py "
        "cluster/test_power_cuts.py",
    ),
    Shard(
        "containers",
        "cluster/test_docker* cluster/test_standalone* cluster/test_container* cluster/test_engine* cluster/test_freezing* "
        "cluster/test_runtime.py cluster/differential/engine/test_*",
    ),
    Shard("bad-network", "cluster/test_bad_network.py"),
    Shard("leases", "cluster/test_leases.py"),
    Shard("thin-links", "cluster/test_thin_links.py"),
    Shard(
        "node-faults",
        "cluster/test_failures.py cluster/test_silent_nodes.py cluster/test_*_hosts.py cluster/test_own_faults.py",
    ),
    Shard(
        "nodes",
        "cluster/test_managers.py cluster/test_consensus.py cluster/test_autolock.py cluster/test_certificates.py "
        "cluster/test_leaving.py cluster/test_*join* cluster/test_large_swarm.py cluster/test_session* "
        "cluster/test_new_addresses.py",
    ),
    Shard("doctor", "cluster/test_doctor.py"),
    Shard(
        "operations",
        "cluster/test_dashboard.py cluster/test_monitoring.py cluster/test_status.py "
        "cluster/test_system.py cluster/test_overview.py cluster/test_log* cluster/test_labs.py cluster/test_readme.py "
        "cluster/test_guide.py cluster/test_bad_links.py cluster/test_charts.py cluster/test_live_pages.py",
    ),
    Shard("pods", "cluster/test_pod* cluster/test_sidecars.py cluster/test_readiness.py cluster/test_stopping.py"),
    Shard("services", "cluster/*test_*"),
)

# The unit tests and simulations that the extended part leaves to their shards.
NOT_EXTENDED = (
    "unit/test_everyday_bench.py",  # fetches a program
    "simulation/raft/test_stock.py",  # runs only the unmodified library
    # These do not fit into five minutes.
    "simulation/advice/*",
    "simulation/control_plane/test_own_changes.py",
    "simulation/control_plane/test_production.py",
    "simulation/control_plane/test_release_rules.py",
    "simulation/control_plane/test_requests.py",
    "simulation/control_plane/test_shared_storage.py",
    "simulation/images/*",
    "simulation/large/*",
    "simulation/swarm/*",
    "simulation/volumes/*",
)


def may_be_extended(path: str) -> bool:
    """Whether the extended part takes tests from this file."""
    is_left_out = any(fnmatch(path, f"tests/{each}") for each in NOT_EXTENDED)
    return path.startswith(("tests/unit/", "tests/simulation/")) and not is_left_out


def shard_of(path: str) -> Shard | None:
    """The shard of a test file, by its path in the repository."""
    return next(
        (shard for shard in SHARDS if any(fnmatch(path, f"tests/{each}") for each in shard.tests.split())), None
    )
