"""The files that the steps of one build copy and mount: contexts, downloads, images and other stages."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from swarm.basics.errors import InvalidArgument, PermissionDenied
from swarm.builds.patterns import escape
from swarm.builds.urls import is_git, is_url, without_credentials
from swarm.specs.teams.ownership import Allowance, who_can
from swarm.v1.builds_pb2 import BuildOptions

from agent.images.build import graph, keys
from agent.images.build.client import BuildClient
from agent.images.build.files import copying, git, remote
from agent.images.build.files.threads import in_thread
from agent.images.build.progress import BuildReporter
from agent.images.build.snapshots import BuildSnapshot, BuildWorkspace

OF_CLIENT = ("client:", "archive:")
IMAGE = "docker-image://"

Fetched = graph.Context | graph.Git | graph.Download | graph.Text


def context_patterns(result: graph.Tree) -> dict[str, list[str]]:
    """Returns what the steps that lead to `result` read of each context."""
    found: list[tuple[graph.Tree, str]] = [(result, ".")]
    for step in keys.steps_of(result):
        found.append((step.parent, "."))
        if isinstance(step.operation, graph.Copy):
            found += [(source.tree, source.pattern) for source in step.operation.sources]
        elif isinstance(step.operation, graph.Run):
            found += [(tree, escape(path)) for tree, path in keys.mounted_trees(step.operation)]
    patterns: dict[str, set[str]] = {}
    for tree, pattern in found:
        if isinstance(tree, graph.Context):
            patterns.setdefault(tree.name, set()).add(pattern)
    return {name: sorted(some) for name, some in patterns.items()}


class BuildSources:
    """Provides the trees that a build's steps read. `resources` ends with the build."""

    def __init__(
        self,
        options: BuildOptions,
        client: BuildClient,
        workspace: BuildWorkspace,
        progress: BuildReporter,
        resources: AsyncExitStack,
    ) -> None:
        self._contexts = options.contexts
        self._keeps_git = options.build_args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR", "").lower() in ("1", "t", "true")
        self._limits = options.limits if options.HasField("limits") else None
        self._client = client
        self._workspace = workspace
        self._progress = progress
        self._resources = resources
        self._directories: dict[graph.Tree, Path] = {}
        self._identities: dict[graph.Tree, str] = {}  # of the client's contexts
        self.snapshots: dict[graph.Tree, BuildSnapshot] = {
            graph.Scratch(): BuildSnapshot()
        }  # of images and finished steps

    async def fetch(self, tree: Fetched, patterns: Sequence[str] = (".",)) -> Path:
        """Brings a tree to this node, once. `patterns` name the files of a client's context that are needed."""
        if tree not in self._directories:
            self._directories[tree] = await self._fetch(tree, patterns)
        return self._directories[tree]

    def identity_of(self, tree: graph.Tree) -> str:
        """Equal only for equal files, also in other builds. Empty if that is unknown."""
        return self.snapshots[tree].identity if tree in self.snapshots else self._identities.get(tree, "")

    async def _fetch(self, tree: Fetched, patterns: Sequence[str]) -> Path:
        if isinstance(tree, graph.Context):
            return await self._context(tree, patterns)
        directory = self._workspace.new_directory()
        if isinstance(tree, graph.Text):
            await in_thread(lambda _: copying.write_text(tree, directory))
            return directory
        with self._progress.step(f"[internal] load {without_credentials(tree.url)}"):
            self._check_may_download()
            if isinstance(tree, graph.Git):
                return await git.checkout(tree, directory, self._client)
            await remote.download(tree, directory, self._client)
            return directory

    async def _context(self, tree: graph.Context, patterns: Sequence[str]) -> Path:
        name, place = tree.name, self._contexts.get(tree.name, "")
        with self._progress.step(f"[internal] load build context {name}".rstrip()) as report:
            if place.startswith(OF_CLIENT):
                context = self._client.context(name, patterns, report.transferring)
                root, self._identities[tree] = await self._resources.enter_async_context(context)
                return root
            if not place:
                raise InvalidArgument("the build has no context, but the Dockerfile needs files from it")
            self._check_may_download()
            directory = self._workspace.new_directory()
            return await remote.context(place, directory, self._client, keep_git_directory=self._keeps_git)

    def _check_may_download(self) -> None:
        if self._limits is not None and not self._limits.urls:
            team = self._limits.images.team
            advice = who_can(team, f"--allow-add {Allowance.BUILD_URL}")
            raise PermissionDenied(
                f"team {team} may not use a URL in ADD or as a context; download with RUN, or {advice}"
            )

    @asynccontextmanager
    async def mounted(self, tree: graph.Tree, *, writable: bool = False) -> AsyncIterator[Path]:
        """Yields the root of a tree that was fetched or built. What is written there is discarded."""
        snapshot = self.snapshots.get(tree) or BuildSnapshot(directories=(self._directories[tree],))
        if writable or (self._workspace.is_layered and tree in self.snapshots) or not snapshot.directories:
            async with self._workspace.writing(snapshot.directories) as root:
                yield root
        else:
            yield snapshot.directories[0]


def named_trees(contexts: Mapping[str, str]) -> dict[str, graph.Tree]:
    """The trees of the main context and of `--build-context`, by name. Raises InvalidArgument."""
    trees: dict[str, graph.Tree] = {}
    for name, place in contexts.items():
        if name and place.startswith(IMAGE):
            trees[name] = graph.BaseImage(place.removeprefix(IMAGE), "")
        elif place.startswith(OF_CLIENT) or is_url(place) or is_git(place):
            trees[name] = graph.Context(name)
        else:
            raise InvalidArgument(
                f'the build context "{without_credentials(place)[:200]}" is not supported; '
                f"use a directory, a URL or {IMAGE}IMAGE"
            )
    return trees
