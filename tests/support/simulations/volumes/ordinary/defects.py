"""Faults that the product once had, or could have. They show that the simulation's rules can fail."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from swarm.specs.storage.volumes import binds
from swarm.v1 import types_pb2 as types


def nothing(*_, **__) -> tuple:
    return ()


def all_set_aside(_snapshot, lists) -> set[tuple[str, str]]:
    return {(node_id, each.volume.name) for node_id, entries in lists.items() for each in entries}


def binds_despite_path(_snapshot, mount: types.Mount, declared: types.Volume) -> bool:
    return binds(mount.volume.spec, declared.spec)


def without_timeout(_settings, new: types.Task) -> types.Task:
    new.expected.has_no_timeout = True
    return new


CORE, FEATURES, WRITERS = "orchestrator.core", "orchestrator.features", "swarm.specs.storage.writers"
VOLUMES = f"{CORE}.volumes"
DEFECTS = {  # what is replaced by what, in which stack, and what the simulation says
    "a short wait for a silent host": ({f"{VOLUMES}.anonymous.DOWN_NODE_TIMEOUT": 10.0}, "anonymous", "runs without"),
    "no wait for a reboot": ({f"{VOLUMES}.anonymous.REBOOT_TIMEOUT": 60.0}, "anonymous", "runs without"),
    "no finding of left files": (
        {f"{FEATURES}.findings.storage.anonymous._abandoned_volume_findings": nothing},
        "anonymous",
        "status does not name",
    ),
    "all that was set aside goes": (
        {f"{VOLUMES}.discarding.surplus_rollback_volumes": all_set_aside},
        "image-files",
        "last written",
    ),
    "directories bind nothing": ({f"{VOLUMES}.directories.is_pinning_directory": nothing}, "directory", "runs without"),
    "replicas spread": ({f"{VOLUMES}.companions.must_replicas_share_node": nothing}, "uploads", "does not see"),
    "no wait for a silent writer": (
        {f"{VOLUMES}.shared_storage.shared_storage_of": lambda *_: set()},
        "nfs-volume",
        "two tasks",
    ),
    "a short lease timer": ({"orchestrator.core.controllers.leases.TAKEOVER_DELAY": 1.0}, "nfs-directory", "two tasks"),
    "no finding of project files": (
        {f"{FEATURES}.findings.data_in_container_findings": nothing},
        "project",
        "status does not name",
    ),
    "an early failover": (
        {f"{VOLUMES}.failover.TAKEOVER_DELAY": 1.0, f"{VOLUMES}.failover.failover_time": lambda *_: 0.0},
        "failover",
        "runs without",
    ),
    "any node may go": (
        {"orchestrator.api.nodes.changes.why_node_cannot_be_removed": nothing},
        "database",
        "no node has all",
    ),
    "no question before an empty volume": (
        {f"{FEATURES}.delivery.requests.deploying._check_no_mount_loses_files": nothing},
        "database",
        "without",
    ),
    "a database starts first": (
        {f"{CORE}.services.{each}.always_stops_first": nothing for each in ("update_defaults", "sole_writers")},
        "database",
        "two tasks",
    ),
    "replicas of a database start empty": (
        {f"{VOLUMES}.anonymous.is_database_task": nothing},
        "anonymous",
        "runs without",
    ),
    "a rollback takes nothing back": (
        {f"{FEATURES}.delivery.releases.reverting.removed_service_with_volumes": lambda *_: ""},
        "anonymous-files",
        "does not take back",
    ),
    "undeclared replicas are accepted": (
        {f"{CORE}.services.replica_checks._shared_volume_errors": nothing},
        "undeclared",
        "are accepted",
    ),
    "logs are data": (
        {f"{WRITERS}._DISPOSABLE_FILE": re.compile(""), f"{WRITERS}._DISPOSABLE_DIRECTORIES": frozenset()},
        "no-data",
        "does not return",
    ),
    "caches are data": ({f"{VOLUMES}.slots.mount_pins_tasks": binds_despite_path}, "no-data", "does not return"),
    "no start timeout": (
        {f"{CORE}.services.upgrades.DataSettings.add_settings_to": without_timeout},
        "no-data",
        "does not end",
    ),
}


@contextmanager
def planted(defect: str) -> Iterator[None]:
    with ExitStack() as stack:
        for target, replacement in DEFECTS[defect][0].items():
            stack.enter_context(patch(target, replacement))
        yield
