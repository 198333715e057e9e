"""Reads what decides about the mounts of project paths: the user's files and Dockerfiles, and the swarm's volumes."""

import itertools
import os
from collections.abc import Collection, Iterator
from pathlib import Path

from swarm.basics.errors import InvalidArgument, MissingInput
from swarm.basics.names import STACK_LABEL
from swarm.builds.dockerfile.parsing import parse
from swarm.builds.limits import MAX_DOCKERFILE_BYTES
from swarm.builds.patterns import Ignored
from swarm.specs.containers.files import MAX_UNPACKED_BYTES

from orchestrator.cli.builds.inputs import context_directory, find_dockerfile, read_limited
from orchestrator.cli.flags.text_files import read_content
from orchestrator.cli.invocation import Managers
from orchestrator.client.calls import listed
from orchestrator.client.objects import list_services
from orchestrator.client.stacks.current import of_stack
from orchestrator.stacks.compose.project_files import MAX_FILES, PREFIX, Deployed, FileAccess
from orchestrator.stacks.copied_sources import is_copied
from orchestrator.stacks.model import Build

# Tools on the user's machine leave these in a project.
SKIPPED = frozenset({".git", ".gitkeep", ".gitignore", ".venv", "__pycache__", ".DS_Store", "Thumbs.db"})


def user_files() -> FileAccess:
    return FileAccess(read_content, find_files, lambda path: read_limited(Path(path), MAX_UNPACKED_BYTES), _left_out)


def read_deployed(managers: Managers, stack: str) -> Deployed:
    nodes = (node for page in listed(managers, lambda stub: stub.ListNodes, ()) for node in page.nodes)
    filters = [of_stack(stack)] if len(stack) < PREFIX else []
    services = [service for service in list_services(managers, filters) if not service.removing]
    alike = [each.spec for each in services if each.spec.labels.get(STACK_LABEL, "")[:PREFIX] == stack[:PREFIX]]
    older = {service.spec.name for service in services if not service.created_by_level}
    return Deployed(
        [spec for spec in alike if spec.labels[STACK_LABEL] == stack],
        {volume.name for node in nodes for volume in node.description.used_volumes if not volume.empty},
        [spec for spec in alike if spec.labels[STACK_LABEL] != stack],
        lambda name: name in older,
    )


def find_files(path: str, hidden: Collection[str] = ()) -> dict[str, int]:
    """See `FileAccess.find`."""
    here = Path(path)
    try:
        if here.is_dir():
            return dict(itertools.islice(_files_below(here, {here / each for each in hidden}), MAX_FILES + 1))
        if here.exists() and not here.is_file():
            raise InvalidArgument(f"{path} is neither a file nor a directory")
        return {"": here.stat().st_mode} if here.exists() else {}
    except OSError as error:
        raise MissingInput(f"{error.filename} cannot be read: {(error.strerror or str(error)).lower()}") from error


def _files_below(top: Path, hidden: Collection[Path]) -> Iterator[tuple[str, int]]:
    """Yields the path and the permissions of each file below `top`.

    Other users can read a file only if they can also enter its directories."""
    closed: set[Path] = set()
    for text, below, names in os.walk(top, onerror=_raised, followlinks=True):
        directory = Path(text)
        if directory.parent in closed or not directory.stat().st_mode & 0o001:
            closed.add(directory)
        for entries in (below, names):
            entries[:] = [name for name in entries if name not in SKIPPED and directory / name not in hidden]
        here = directory.resolve()
        below[:] = [name for name in below if not here.is_relative_to((here / name).resolve())]  # links to a parent
        for file in (directory / name for name in names):
            if file.is_file() or not file.exists():  # reading a broken link fails, so it is not left out silently
                mode = file.stat().st_mode if file.exists() else 0
                yield str(file.relative_to(top)), mode & (~0o007 if directory in closed else ~0)


def _raised(error: OSError) -> None:
    raise error


def _left_out(build: Build, source: str, target: str) -> list[str] | None:
    """See `FileAccess.left_out`."""
    root, top = Path(build.context), Path(source)
    if not top.is_relative_to(root) or not top.is_dir():
        return None
    relative = str(top.relative_to(root))
    try:
        file = "" if build.text else str(find_dockerfile(root, build.dockerfile and str(root / build.dockerfile)))
        text = build.text.encode() or read_limited(Path(file), MAX_DOCKERFILE_BYTES)
        if not is_copied(parse(text, file), build, relative, target):
            return None
    except InvalidArgument:  # the build reports it
        return None
    ignored = context_directory(root, file).ignored
    if top != root and ignored.covers(relative):
        return None
    return [str(path.relative_to(top)) for path in _ignored_below(top, root, ignored)]


def _ignored_below(top: Path, root: Path, ignored: Ignored) -> Iterator[Path]:
    for directory, below, names in os.walk(top):
        paths = {name: str(Path(directory, name).relative_to(root)) for name in sorted({*below, *names} - SKIPPED)}
        covered = {name for name, path in paths.items() if ignored.covers(path)}
        yield from (Path(directory, name) for name in sorted(covered))
        below[:] = [name for name in sorted(set(below) - covered - SKIPPED) if ignored.may_differ_below(paths[name])]
