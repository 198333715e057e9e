"""One build from start to end: reads the Dockerfile, resolves base images, plans, executes and exports."""

import asyncio
import json
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path

from swarm.basics.errors import InvalidArgument, SwarmError, kind_named
from swarm.builds.dockerfile import parsing
from swarm.builds.dockerfile.instruction import Location
from swarm.concurrency.task_groups import first_failure
from swarm.images.rights import check_image
from swarm.specs.images.references import ImageReference
from swarm.v1.builds_pb2 import BuildOptions, BuildResult

from agent.images.build import graph, platforms
from agent.images.build.bases import BaseImages, BaseStore
from agent.images.build.cache import BuildCache
from agent.images.build.client import BuildClient
from agent.images.build.dockerfile import planning
from agent.images.build.execution import Execution, SourceDigests
from agent.images.build.exporting import export_files, export_image
from agent.images.build.files import dockerfiles, ignoring
from agent.images.build.keys import digest_of, steps_of
from agent.images.build.progress import BuildReporter
from agent.images.build.run.containers import StepContainers
from agent.images.build.run.mounts import RunMounts
from agent.images.build.run.network import BuildNetworks
from agent.images.build.run.runner import Runner
from agent.images.build.run.settings import step_settings
from agent.images.build.snapshots import BuildSnapshot, BuildWorkspace
from agent.images.build.sources import OF_CLIENT, BuildSources, named_trees

_MAX_PULLS = 4  # of one build at the same time


@dataclass
class Solver:
    """What all builds of a node share."""

    store: BaseStore
    cache: BuildCache
    containers: StepContainers
    networks: BuildNetworks
    digests: SourceDigests
    variants: dict[tuple[str, str, str], str] = field(default_factory=dict)

    async def solve(
        self,
        options: BuildOptions,
        client: BuildClient,
        network: Path | None,
        *,
        workspace: BuildWorkspace,
        progress: BuildReporter,
        resources: AsyncExitStack,
    ) -> BuildResult:
        """Runs a build from its Dockerfile to its result.

        The caller closes `resources` afterwards. Raises SwarmError and OSError."""
        names = self._names(options)
        settings = step_settings(options, network)
        trees = named_trees(options.contexts)
        sources = BuildSources(options, client, workspace, progress, resources)
        user = f"build-{workspace.directory.name}"
        resources.push_async_callback(self.store.discard, user)
        named = {tree.reference for tree in trees.values() if isinstance(tree, graph.BaseImage)}
        bases = BaseImages(
            self.store,
            client,
            progress,
            self.variants,
            user=user,
            pull=options.pull,
            named=named,
            team=options.limits.cache,
        )

        dockerfile = await _dockerfile(options, sources)
        plan = await _planned(dockerfile, options, trees, bases, sources)
        for warning in plan.warnings:
            progress.warn(warning)

        fresh_stages = {name.lower() for name in options.no_cache_stages}
        fresh = {step for step in steps_of(plan.result) if options.no_cache or step.stage.lower() in fresh_stages}
        mounts = RunMounts(self.cache, sources, client)
        runner = Runner(
            settings, workspace, mounts, containers=self.containers, networks=self.networks, resources=resources
        )
        execution = Execution(
            self.cache,
            self.digests,
            workspace,
            sources,
            runner,
            progress=progress,
            fresh=fresh,
            scope=options.limits.cache,
            repositories={name.name for name in names},
            may_patch=options.patch_layers and not options.push and workspace.is_layered,
            ignore_times=options.ignore_times,
        )
        # A step is useless without its parent, so the parent counts as used later.
        resources.callback(lambda: self.cache.release(reversed(execution.taken)))
        result = await execution.snapshot_of(plan.result)

        if options.output == BuildOptions.OUTPUT_IMAGE:
            built = await export_image(
                plan,
                result,
                names,
                storage=self.store.storage,
                cache=self.cache,
                workspace=workspace,
                progress=progress,
                for_deployment=options.for_deployment,
                is_pushed=options.push,
            )
            layers, _ = await self.store.storage.open()
            layers.note_steps(built.image_id.removeprefix("sha256:"), (entry.id for entry in execution.taken))
            built.bases.extend(sorted(bases.ids))
            # A step without the cache is meant to fetch something new, so only its result describes it.
            built.recipe = built.image_id if fresh else _recipe(options, plan.platform, named, execution.read_files)
            if not fresh:
                config = json.dumps([plan.config, plan.platform, plan.author, plan.epoch], sort_keys=True)
                built.inputs = digest_of(result.inputs, config)
            return built
        if options.output == BuildOptions.OUTPUT_FILES:
            await export_files(result, workspace, progress)
        return BuildResult()

    def _names(self, options: BuildOptions) -> list[ImageReference]:
        if options.output not in BuildOptions.Output.values():
            raise InvalidArgument("this node does not know the requested output of the build; upgrade it")
        names = [self.store.storage.reference(tag) for tag in options.tags]
        if pinned := [name for name in names if name.digest]:
            raise InvalidArgument(f"{pinned[0]} names an image by its digest; a tag is NAME or NAME:TAG")
        return names


def _recipe(options: BuildOptions, platform: str, named_bases: set[str], files: set[str]) -> str:
    arguments = [sorted(each.items()) for each in (options.build_args, options.labels)]
    return digest_of(options.dockerfile.hex(), options.target, platform, arguments, sorted(named_bases), sorted(files))


async def _dockerfile(options: BuildOptions, sources: BuildSources) -> parsing.Dockerfile:
    """Parses the build's Dockerfile. Clients send the Dockerfile, unless the context is a URL."""
    place = options.contexts.get(graph.MAIN_CONTEXT, "")
    if place and not place.startswith(OF_CLIENT):
        root = await sources.fetch(graph.Context())
        await dockerfiles.take_dockerfile(root, options)
        await ignoring.apply_ignore_file(root, options.file)
    return await asyncio.to_thread(parsing.parse, options.dockerfile, options.file or "Dockerfile")


async def _planned(
    dockerfile: parsing.Dockerfile,
    options: BuildOptions,
    trees: dict[str, graph.Tree],
    bases: BaseImages,
    sources: BuildSources,
) -> graph.Plan:
    """Plans, and adds the base images to `sources`."""
    wanted = planning.PlanOptions(
        build_platform=platforms.native(),
        platform=options.platform,
        build_args=dict(options.build_args),
        labels=dict(options.labels),
        target=options.target,
        contexts=trees,
    )
    images: dict[graph.BaseImage, BuildSnapshot] = {}
    slots = asyncio.Semaphore(_MAX_PULLS)

    async def resolve(image: graph.BaseImage, location: Location) -> None:
        above = [stage.name for stage in dockerfile.stages if stage.name and stage.start.location.line < location.line]
        try:
            if options.HasField("limits"):
                check_image(options.limits.images, image.reference)
            async with slots:
                sources.snapshots[image] = images[image] = await bases.resolve(image, above)
        except SwarmError as error:
            raise kind_named(error.kind)(f"{location}: {error}") from error

    while True:  # each round resolves at least one more image, and the planner limits the number of steps
        documents = {image: snapshot.base for image, snapshot in images.items()}
        plan = await asyncio.to_thread(planning.plan, dockerfile, wanted, documents)
        if isinstance(plan, graph.Plan):
            return plan
        async with first_failure() as group:
            for image, location in plan.locations.items():
                group.create_task(resolve(image, location))
