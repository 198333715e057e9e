"""Reads a project's files into one model, with the long form of each key.

The order matters. Each document is parsed and its variables are filled in. Then its keys get their long form. Then
the documents that it includes or extends are read. At last it is merged over the earlier ones.

Kubernetes manifests refer to each other, so all of them become one document. It comes first, and has no variables.
"""

import os.path
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import filterfalse
from pathlib import Path

from swarm.basics.errors import InvalidArgument, NotFound

from orchestrator.stacks.compose.encrypted import EncryptedValues
from orchestrator.stacks.compose.finishing import finished
from orchestrator.stacks.compose.installed import Installed
from orchestrator.stacks.compose.interpolation import (
    environment_file,
    interpolated,
    interpolated_tree,
    with_other_values,
)
from orchestrator.stacks.compose.keys import MODEL, PROJECT_DIRECTORY, SERVICE
from orchestrator.stacks.compose.nodes import Node, Problems, is_manifest, parse
from orchestrator.stacks.compose.shapes import ReadContext, without_tags
from orchestrator.stacks.model import short_name

FILE_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
OVERRIDE_NAMES = tuple(name.replace(".", ".override.") for name in FILE_NAMES)  # any of them fits any of the others
NAME_VARIABLE = "COMPOSE_PROJECT_NAME"
type ReadText = Callable[[str], str | None]  # of a path; None if no such file is there
_NAME = re.compile(r"[a-z0-9][a-z0-9_-]*")


@dataclass(frozen=True)
class Project:
    """The merged Compose files of a stack."""

    name: str
    directory: str
    model: Node
    variables: Mapping[str, str] = field(default_factory=dict)  # of the environment and of the project's .env
    has_own_name: bool = True  # False: it has the default name
    has_manifests: bool = False
    encrypted: EncryptedValues = field(default_factory=EncryptedValues)

    def service_name(self, key: str) -> str:
        """What the swarm calls the service with this key."""
        return f"{self.name}_{short_name(key)}"

    def has_path(self, path: Node) -> bool:
        """Whether a path may mean files of the project: it was written as a relative one, or lies in its directory."""
        return path.was_relative or f"{path.value}/".startswith(f"{self.directory}/")


@dataclass(frozen=True)
class Workspace:
    """The user's working directory, environment and files."""

    directory: Path
    environment: Mapping[str, str]
    read_text: ReadText
    list_directory: Callable[[str], Sequence[str] | None] = lambda path: None  # the names of its files; None for a file
    installed: Callable[[str], Installed] = lambda stack: Installed()
    default_name: str = ""  # of a stack without a name; empty: that of its directory
    name_in_texts: str = ""  # what variables and manifests get in place of the stack's name


def load(
    files: Sequence[str], workspace: Workspace, problems: Problems, *, name: str = "", profiles: Sequence[str] = ()
) -> Project:
    """The model of the given files. Without any, finds the files as Compose does.

    The model is valid only if `problems` has no errors: call `problems.check()` before you use it. Raises
    InvalidArgument and NotFound for files that cannot be read at all.
    """
    loader = _Loader(workspace, problems)
    variables = {**loader.variables(workspace.directory / ".env", workspace.environment), **workspace.environment}
    paths = _paths(files, workspace, variables)
    directory = workspace.directory if paths[0] == "-" else Path(paths[0]).parent
    directory = loader.directory(paths[0], directory, variables)
    variables = {**loader.variables(directory / ".env", variables), **variables}
    own_name = name or variables.get(NAME_VARIABLE, "") or loader.name(paths, variables)
    name = own_name or workspace.default_name or re.sub(r"[^a-z0-9_-]", "", directory.name.lower()).lstrip("_-")
    if not _NAME.fullmatch(name):
        raise InvalidArgument(f"{name!r} cannot be the name of a stack: write lower-case letters, digits, '-' and '_'")
    variables[NAME_VARIABLE] = workspace.name_in_texts or name
    model = loader.project(paths, directory, variables)
    if not problems.errors:
        chosen = [*profiles, *filter(None, variables.get("COMPOSE_PROFILES", "").split(","))]
        model = finished(model, name, variables=variables, profiles=chosen, read_env=loader.env_text, problems=problems)
        model = loader.encrypted.as_secrets(model, str(directory), variables, problems)
    return Project(name, str(directory), model, variables, bool(own_name), loader.has_manifests, loader.encrypted)


def _paths(files: Sequence[str], workspace: Workspace, variables: Mapping[str, str]) -> list[str]:
    chosen = list(files)
    if not chosen and variables.get("COMPOSE_FILE"):
        chosen = variables["COMPOSE_FILE"].split(variables.get("COMPOSE_PATH_SEPARATOR", ":"))
    if chosen:
        return [path for file in chosen for path in _files_at(file, workspace)]
    for directory in (workspace.directory, *workspace.directory.parents):
        for name in FILE_NAMES:
            if workspace.read_text(str(directory / name)) is not None:
                twins = [str(directory / twin) for twin in OVERRIDE_NAMES]
                return [str(directory / name), *[twin for twin in twins if workspace.read_text(twin) is not None][:1]]
    raise NotFound(f"no {FILE_NAMES[0]} is in this directory or above; name a file with --compose-file")


def _files_at(file: str, workspace: Workspace) -> list[str]:
    """A directory stands for its YAML and JSON files."""
    path = workspace.directory / file
    if file == "-" or (names := workspace.list_directory(str(path))) is None:
        return [file if file == "-" else str(path)]
    if "Chart.yaml" in names:
        raise InvalidArgument(f"{file} is a Helm chart; pipe the output of `helm template` to `--compose-file -`")
    if compose := next((name for name in FILE_NAMES if name in names), None):
        raise InvalidArgument(f"{file} is a directory with a Compose file; name that file: {Path(file, compose)}")
    found = [name for name in sorted(names) if name.lower().endswith((".yaml", ".yml", ".json")) and name[0] != "."]
    if not found:
        raise NotFound(f"the directory {file} has no .yaml, .yml or .json file; name each subdirectory that has some")
    return [str(path / name) for name in found]


class _Loader:
    def __init__(self, workspace: Workspace, problems: Problems) -> None:
        self._workspace, self._problems = workspace, problems
        self._parsed: dict[str, list[Node]] = {}
        self._home = Path(workspace.environment.get("HOME", "/"))
        self._from_pwd = {"PWD"}  # and the variables that env files make of it
        self.has_manifests = False
        self.encrypted = EncryptedValues()

    def env_text(self, path: str, format_: str = "") -> str | None:
        text = self._workspace.read_text(path)
        return text and self.encrypted.of_env_file(text, path, is_raw=format_ == "raw")

    def variables(self, path: Path, known: Mapping[str, str]) -> dict[str, str]:
        """The variables of an optional env file."""
        text = self.env_text(str(path)) or ""
        found = environment_file(text, str(path), known, self._problems)
        elsewhere = environment_file(text, str(path), with_other_values(known, self._from_pwd), Problems())
        self._from_pwd |= {name for name in found if name not in known and found[name] != elsewhere.get(name)}
        return {name: value for name, value in found.items() if value is not None}

    def name(self, paths: Sequence[str], variables: Mapping[str, str]) -> str:
        """The project's name in the files; empty if they have none."""
        names = [document.get("name") for path in paths for document in self._documents(path)]
        return next((interpolated(str(name), variables) for name in reversed(names) if name), "")

    def directory(self, path: str, default: Path, variables: Mapping[str, str]) -> Path:
        """Where the relative paths of a file start."""
        for document in self._documents(path):
            with self._problems.at(node := document.child(PROJECT_DIRECTORY)):
                if isinstance(node.value, str) and (stated := interpolated(node.value, variables)).startswith("/"):
                    return Path(os.path.normpath(stated))
        return default

    def project(
        self, paths: Sequence[str], directory: Path, variables: Mapping[str, str], including: tuple[str, ...] = ()
    ) -> Node:
        """Merges the files. `including`: the files that led here."""
        model = self._of_manifests(paths, directory, variables[NAME_VARIABLE])
        for path in paths:
            if path in including:
                raise InvalidArgument(f"{path} includes itself: {' → '.join((*including, path))}; remove one include")
            for document in self._long(path, directory, variables):
                for include in document.value.get("include", Node([])).value:
                    with self._problems.at(include):
                        model = MODEL.merged(model, self._included(include, directory, variables, (*including, path)))
                model = MODEL.merged(model, self._with_bases(document, model, path, variables))
        return Node({key: child for key, child in model.value.items() if key not in ("include", "version")})

    def _of_manifests(self, paths: Sequence[str], directory: Path, stack: str) -> Node:
        if not (manifests := [each for path in paths for each in self._documents(path) if is_manifest(each)]):
            return Node({})
        from orchestrator.stacks.compose.kubernetes.translation import translated  # most stacks have none

        self.has_manifests = True
        context = ReadContext(directory, self._home, self._problems)
        return MODEL.read(translated(manifests, stack, self._workspace.installed(stack), self._problems), context)

    def _documents(self, path: str) -> list[Node]:
        if path not in self._parsed:
            text = self._workspace.read_text(path)
            if text is None:
                raise NotFound(f"{self._shown(path)} does not exist")
            documents = parse(text, self._shown(path), self._problems)
            self._parsed[path] = self.encrypted.of_documents(documents, text, path, self._shown(path))
        return self._parsed[path]

    def _shown(self, path: str) -> str:
        return "standard input" if path == "-" else path.removeprefix(f"{self._workspace.directory}/")

    def _long(self, path: str, directory: Path, variables: Mapping[str, str]) -> list[Node]:
        """The Compose documents of a file, each in the long form."""
        context = ReadContext(self.directory(path, directory, variables), self._home, self._problems)
        found = []
        if not self._documents(path) and (path == "-" or not self.has_manifests):  # a manifest may be commented out
            raise InvalidArgument(f"{self._shown(path)} is empty")
        for document in filterfalse(is_manifest, self._documents(path)):
            with self._problems.at(document):
                filled = interpolated_tree(document, variables, self._problems, self._from_pwd)
                found.append(MODEL.read(filled, context))
        return found

    def _included(
        self, include: Node, directory: Path, variables: Mapping[str, str], including: tuple[str, ...]
    ) -> Node:
        """A whole project with a directory and variables of its own."""
        context = ReadContext(directory, self._home, self._problems)
        paths = [context.path(path) for path in include.get("path")]
        own_directory = Path(include.get("project_directory") or Path(paths[0]).parent)
        files = [Path(context.path(path)) for path in include.get("env_file") or ()] or [own_directory / ".env"]
        added: dict[str, str] = {}
        for file in files:
            added |= self.variables(file, {**added, **variables})
        model = self.project(paths, own_directory, {**added, **variables}, including)
        return model.with_value({key: child for key, child in model.value.items() if key != "name"})

    # -------------------------------------------------------------------------------------------------------- extends

    def _with_bases(self, document: Node, before: Node, path: str, variables: Mapping[str, str]) -> Node:
        services = document.value.get("services")
        if services is None:
            return document
        found = {}
        for name, service in services.value.items():
            with self._problems.at(service):
                found[name] = self._extended(name, service, [document, before], path, variables=variables)
        return document.with_value({**document.value, "services": services.with_value(found)})

    def _extended(
        self, name: str, service: Node, documents: Sequence[Node], path: str, *, variables: Mapping[str, str],
        extending: tuple[tuple[str, str], ...] = (),
    ) -> Node:  # fmt: skip
        """A service with all that it extends. `documents`: where its file's other services are."""
        extends = service.get("extends")
        if not extends:
            return service
        chain = (*extending, (path, name))
        if (path, name) in extending:
            raise InvalidArgument(f"extends itself: {' → '.join(one for _, one in chain)}; remove one extends")
        if extends.get("file"):
            path = extends["file"]
            documents = self._long(path, Path(path).parent, variables)
        wanted = extends["service"]
        bases = [
            document.value["services"].value[wanted]
            for document in documents
            if "services" in document.value and wanted in document.value["services"].value
        ]
        if not bases:
            raise InvalidArgument(
                f"extends {wanted!r}, which {self._shown(path)} does not have; correct the name, or add extends.file"
            )
        own = service.with_value({key: child for key, child in service.value.items() if key != "extends"})
        base = self._extended(wanted, bases[0], documents, path, variables=variables, extending=chain)
        return SERVICE.merged(without_tags(base), own)
