"""Converts the text of a Compose file to a stack."""

import textwrap
from collections.abc import Collection, Mapping
from pathlib import Path

from swarm.v1 import types_pb2 as types

from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.project_files import FileAccess
from orchestrator.stacks.model import Stack


def stack(text: str, problems: Problems | None = None, files: Mapping[str, bytes] | None = None) -> Stack:
    problems, present = problems or Problems(), files or {}

    def find(path: str, hidden: Collection[str]) -> dict[str, int]:
        """Files with `.sh` are programs, and those with `.key` are private."""
        found = {name.removeprefix(path).strip("/"): name for name in present if f"{name}/".startswith(f"{path}/")}
        return {
            relative: 0o600 if name.endswith(".key") else 0o755 if name.endswith(".sh") else 0o644
            for relative, name in found.items()
            if not any(map(Path(relative).is_relative_to, hidden))
        }

    texts = {"/p/a.yaml": textwrap.dedent(text)}
    project = load(["a.yaml"], Workspace(Path("/p"), {"PWD": "/p"}, texts.get), problems, name="s")
    return converted(project, {"KEY": "sesame"}, FileAccess(present.__getitem__, find, present.__getitem__), problems)


def service(text: str, others: str = "", problems: Problems | None = None) -> types.ServiceSpec:
    """The service `web`, of whose keys `text` is."""
    keys = textwrap.indent(textwrap.dedent(text), "    ")
    (spec,) = stack(f"services:\n  web:\n    image: x\n{keys}\n{others}", problems).services
    return spec
