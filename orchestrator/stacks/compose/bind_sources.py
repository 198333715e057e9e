"""Decides whether the source of a bind mount means files of the project, or a directory of the node.

A relative path is the project's, and an absolute one outside the project is the node's. An absolute path inside the project
could be either, because a stack file may lie above its data. There, a mount that is deployed stays what it is. A new one is
the node's if services write there, and otherwise the project's.
"""

from collections.abc import Iterator
from pathlib import Path

from swarm.basics.errors import InvalidArgument

from orchestrator.stacks.compose.gaps import UNLESS_RUNNING
from orchestrator.stacks.compose.loading import Project
from orchestrator.stacks.compose.nodes import Node
from orchestrator.stacks.compose.project_files import MountingService, ProjectFiles


def means_project_files(mount: Node, service: MountingService, files: ProjectFiles) -> bool:
    """Raises InvalidArgument if a new writable mount could mean either."""
    source = mount.child("source")
    if _is_marked_on_node(mount) or not files.project.has_path(source):
        return False
    if source.was_relative or files.has_replaced(mount, service):
        return True
    if source.value in files.deployed().node_paths(service.name):
        return False
    return files.has_data_for(source.value) or _is_new_mount_of_project(mount, files)


def _is_new_mount_of_project(mount: Node, files: ProjectFiles) -> bool:
    """Decides about an absolute path inside the project."""
    source = mount.child("source")
    if mount.get("read_only"):
        return source.uses_pwd or not any(_overlap(source.value, path) for path in _written_on_nodes(files.project))
    if not source.uses_pwd:
        return False
    message = (
        f"with ${{PWD}}, {source.value} could be the project's directory or the node's; for the node's, write the mount in "
        "its long form with bind.x-on-node: true; for the project's, write a relative path"
    )
    if files.problems.needs_inputs:
        raise InvalidArgument(message)
    files.problems.warn(mount, f"{UNLESS_RUNNING}: {message}")
    return True


def _is_marked_on_node(mount: Node) -> bool:
    return bool(mount.child("bind").get("x-on-node"))


def _written_on_nodes(project: Project) -> Iterator[str]:
    """The paths inside the project that services write to on their nodes."""
    for service in project.model.child("services").value.values():
        for mount in service.child("volumes").value or ():
            source = mount.child("source")
            is_written = mount.get("type") == "bind" and not mount.get("read_only") and project.has_path(source)
            if is_written and (_is_marked_on_node(mount) or not (source.was_relative or source.uses_pwd)):
                yield source.value


def _overlap(one: str, other: str) -> bool:
    return Path(one).is_relative_to(other) or Path(other).is_relative_to(one)
