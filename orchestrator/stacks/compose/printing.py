"""Turns a project into the document of `stack config`: one file that means the same under any name and from any directory.

The model holds what loading has derived from the stack's name, the directory and the profiles. The document leaves that
to its own reader: it has no derived names and no profiles, and it says where its relative paths start. A text that
contains the stack's name gets the variable back. To find those texts, the files are loaded again with a stand-in for
the name, and the two models are compared.
"""

import os.path
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

from swarm.basics.errors import SwarmError

from orchestrator.stacks.compose.extensions import anchors_like_keys
from orchestrator.stacks.compose.finishing import NAMED
from orchestrator.stacks.compose.keys import PROJECT_DIRECTORY
from orchestrator.stacks.compose.loading import NAME_VARIABLE, Project, Workspace
from orchestrator.stacks.compose.nodes import Node, Problems
from orchestrator.stacks.compose.openings import blank_variable
from orchestrator.stacks.compose.port_ranges import with_ranges

type Load = Callable[[Workspace, Problems], Project]
_MARK = "\ufdd0"  # Unicode reserves this character for use inside programs


class _Template(NamedTuple):
    """A text with variables, as a file has it."""

    text: str


def printed(project: Project, workspace: Workspace, load: Load, problems: Problems) -> dict[str, Any]:
    """The project as a document for printing. `load` must give `project` for `workspace`. Pass the result to `escaped`."""
    stand_in = _MARK * len(project.name)  # Kubernetes names are shortened to fit beside the stack's name

    def read_text(path: str) -> str | None:
        named = path.replace(stand_in, project.name)
        if named != path:
            problems.warnings.append(f"the stack's name has chosen {named}, so deploy this output as {project.name}")
        return workspace.read_text(named)

    document = general = _document(project)
    with suppress(SwarmError):
        general = _document(load(replace(workspace, read_text=read_text, name_in_texts=stand_in), Problems()))
    return dict(_with_variable(document, general, stand_in, project.name))


def escaped(value: Any) -> Any:
    """Writes `$$` for each dollar sign, so that the value can be read from a Compose file again."""
    if isinstance(value, dict):
        return {key: escaped(child) for key, child in value.items()}
    if isinstance(value, list):
        return [escaped(child) for child in value]
    if isinstance(value, _Template):
        return value.text
    return value.replace("$", "$$") if isinstance(value, str) else value


def _document(project: Project) -> dict[str, Any]:
    binds = [
        mount for mount in _mounts(project) if mount.get("type") == "bind" and not mount.child("bind").get("x-on-node")
    ]
    sources = (mount.child("source") for mount in binds)
    relative = {
        id(source): _relative_path(source.value, project.directory)
        for source in sources
        if source.was_relative or (source.uses_pwd and project.has_path(source))
    }
    document: dict[str, Any] = _plain(project.model, {id(node) for node in _left_out(project)}, relative)
    for key, service in document["services"].items():
        _keep_blank_addresses(service, project.model.child("services").child(key))
        if "ports" in service:
            service["ports"] = with_ranges(service["ports"])
        for variables in _variable_tables(service):
            variables.update({name: project.variables.get(name) for name, value in variables.items() if value is None})
    head = {"name": project.name} if project.has_own_name else {}
    if binds or _uses_directory(document):
        head[PROJECT_DIRECTORY] = project.directory
    return head | document


def _left_out(project: Project) -> Iterator[Node]:
    model = project.model
    yield from (model.child(key) for key in ("name", PROJECT_DIRECTORY))
    yield from (service.child("profiles") for service in model.child("services").value.values())
    names = (entry.child("name") for kind in NAMED for entry in (model.child(kind).value or {}).values())
    yield from (name for name in names if name.is_derived)
    yield from anchors_like_keys(model)
    yield from (node for node in model.value.values() if node.value is None)


def _mounts(project: Project) -> Iterator[Node]:
    """The mounts of all services and their steps."""
    for service in project.model.child("services").value.values():
        steps = (step.child("x-container") for step in service.child("pre_start").value or ())
        for container in (service, *steps):
            yield from container.child("volumes").value or ()


def _relative_path(path: str, directory: str) -> str:
    relative = os.path.relpath(path, directory)
    return relative if relative.partition("/")[0] in (".", "..") else f"./{relative}"


def _plain(node: Node, left_out: set[int], replaced: Mapping[int, str]) -> Any:
    """The plain value, in which some nodes are left out or have another text. Both are given by their ids."""
    if isinstance(node.value, dict):
        return {
            key: _plain(child, left_out, replaced) for key, child in node.value.items() if id(child) not in left_out
        }
    if isinstance(node.value, list):
        return [_plain(child, left_out, replaced) for child in node.value]
    return replaced.get(id(node), node.value)


def _keep_blank_addresses(service: dict[str, Any], source: Node) -> None:
    """Puts a blank variable back into the address of a port.

    Without its variable, the port would seem to be meant for all addresses."""
    for port, node in zip(service.get("ports", ()), source.child("ports").value or (), strict=True):
        if variable := blank_variable(node):
            port["host_ip"] = _Template(f"${{{variable}}}")


def _variable_tables(service: dict[str, Any]) -> Iterator[dict[str, str | None]]:
    """The service's mappings in which a name without a value still stands for a variable of the user."""
    yield service.get("build", {}).get("args", {})
    yield from (each.get("environment", {}) for each in (service.get("x-clone", {}), *service.get("pre_start", ())))


def _uses_directory(document: dict[str, Any]) -> bool:
    """Whether the document needs its directory: for a build's context, a volume's device, or the variables of `.env`."""
    declared = [entry for kind in NAMED for entry in document.get(kind, {}).values()]
    return any("build" in service for service in document["services"].values()) or any(
        "environment" in entry or "bind" in entry.get("driver_opts", {}).get("o", "") for entry in declared
    )


def _with_variable(value: Any, general: Any, stand_in: str, name: str) -> Any:
    """The value, with the name's variable where `general` has the stand-in and is otherwise the same."""
    if isinstance(value, list) and isinstance(general, list) and len(value) == len(general):
        return [_with_variable(*pair, stand_in, name) for pair in zip(value, general, strict=True)]
    if isinstance(value, dict) and isinstance(general, dict):
        if any(stand_in in key for key in general) and all(isinstance(each, str | None) for each in general.values()):
            return _with_variable(_as_list(value), _as_list(general), stand_in, name)  # keys have no variables
        return {key: _with_variable(child, general.get(key), stand_in, name) for key, child in value.items()}
    if isinstance(general, str) and stand_in in general and general.replace(stand_in, name) == value:
        return _Template(escaped(general).replace(stand_in, f"${{{NAME_VARIABLE}}}"))
    return value


def _as_list(pairs: dict[str, str | None]) -> list[str]:
    return [key if value is None else f"{key}={value}" for key, value in pairs.items()]
