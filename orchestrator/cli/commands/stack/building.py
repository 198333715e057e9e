"""Turns a service's `build` key into the inputs of a build."""

import os
from pathlib import Path

from swarm.basics.errors import InvalidArgument, NotFound
from swarm.builds.limits import MAX_SECRET_BYTES
from swarm.builds.urls import is_url
from swarm.v1.builds_pb2 import BuildOptions

from orchestrator.cli.builds.flags import network_mode
from orchestrator.cli.builds.inputs import DOCKERFILES, ImageBuild, read_limited
from orchestrator.stacks.model import Build


def image_build(build: Build, *, push: bool) -> ImageBuild:
    """Translates a service's `build` into the build of an image. Raises SwarmError."""
    options = BuildOptions(
        tags=[build.image, *build.tags],
        build_args=build.arguments,
        labels=build.labels,
        target=build.target,
        platform=",".join(build.platforms),
        no_cache=build.no_cache,
        no_cache_stages=build.no_cache_stages,
        pull=build.pull,
        hosts=build.hosts,
        network=network_mode(build.network),
        push=push,
        shm_size_bytes=build.shm_size_bytes,
        ulimits=build.ulimits,
    )
    return ImageBuild(
        options,
        build.context,
        file=_dockerfile(build),
        text=build.text.encode() or None,
        contexts=build.contexts,
        secrets={
            name: secret if isinstance(secret, bytes) else read_limited(Path(secret), MAX_SECRET_BYTES)
            for name, secret in build.secrets.items()
        },
        ssh={name: [path] if path else [] for name, path in build.ssh.items()},
    )


def _dockerfile(build: Build) -> str:
    root = Path(build.context)
    if (
        not (build.dockerfile or build.text)
        and root.is_dir()
        and not any((root / each).exists() for each in DOCKERFILES)
    ):
        raise InvalidArgument(
            f"{root}, which should build {build.image}, has neither a {' nor a '.join(DOCKERFILES)}; "
            "name the build file with the key `dockerfile:` under `build:`"
        )
    if not build.dockerfile or is_url(build.context):
        return build.dockerfile
    path = os.path.normpath(Path(build.context, build.dockerfile))
    if not Path(path).is_file():
        raise NotFound(f"{path}, which should build {build.image}, does not exist")
    return path
