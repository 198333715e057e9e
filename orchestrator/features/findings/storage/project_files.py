"""Reports data that tasks wrote into their containers, where it is lost at the next restart.

This happens where the Compose file bind-mounts a path from the project's directory, because the swarm omits such mounts.
"""

from collections.abc import Iterator

from swarm.basics.names import some_of
from swarm.specs.storage.writers import project_paths
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.features.findings.finding import finding


def data_in_container_findings(snapshot: Snapshot) -> Iterator[Finding]:
    for service in snapshot.services:
        tasks = filter(is_live, snapshot.tasks.of_service(service.id)) if project_paths(service.spec) else ()
        if files := sorted({file for task in tasks for file in task.status.project_files}):
            yield finding(
                "service",
                service.spec.name,
                "writes-to-image",
                f"has written {some_of(files)} outside of any volume, and loses that at the next update or restart",
                f"first save the data (`{swarmctl('cp TASK:PATH DIRECTORY')}`), then replace the bind mount with a "
                "volume for the data; if you do not need the data, remove the mount",
            )
