"""Builds images. The `RUN` steps run in restricted containers (`steps`)."""

from __future__ import annotations

import asyncio
import logging
import re
import secrets
import shutil
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from pathlib import Path

from swarm.errors import InvalidArgument, SwarmError

from agent.images import confined
from agent.images.build.arguments import build_arguments, with_cache_keys, without_cache_keys
from agent.images.build.instructions import (
    DOCUMENTS,
    MAX_BYTES,
    File,
    check_lines,
    for_buildah,
    is_stale,
    without_build_id,
)
from agent.images.build.steps import Steps
from agent.images.interface import NO_INPUTS, BuildInputs, ErrorLine, Result
from agent.images.messages import PULLED, explain_build
from agent.images.reference import Reference
from agent.images.storage.buildah import BUILD_TIMEOUT
from agent.images.storage.directory import Storage, disk_error
from agent.images.storage.layers import Layers

log = logging.getLogger(__name__)

_TAGGED = "Successfully tagged "  # buildah prints this for all names of the image
# buildah warns about arguments that it sets itself.
_SET = re.compile(r'missing "(TARGET|BUILD)(PLATFORM|OS|ARCH|VARIANT)" build argument\..*')


class Builds:
    """The builds of one node."""

    def __init__(self, storage: Storage, steps: Steps) -> None:
        self._storage = storage
        self._steps = steps
        self._running = 0
        self._cleanup_lock = asyncio.Lock()  # no build may start while leftovers of builds are removed

    async def build(
        self,
        context: Path,
        *,
        tags: list[str],
        file: str,
        build_args: dict[str, str],
        target: str,
        no_cache: bool,
        labels: Mapping[str, str] | None = None,
        pull: bool = False,
        hosts: Sequence[str] = (),
        inputs: BuildInputs = NO_INPUTS,
    ) -> AsyncIterator[str]:
        """Builds an image from the instructions in `file`. The last line is the image's id.

        `file` is relative to the context. If it is empty, the build uses Containerfile or else Dockerfile. Raises
        InvalidArgument if the file does not exist.
        """
        names = [str(self._storage.reference(tag)) for tag in tags]
        instructions = None if inputs.instructions else find_instructions(context, file)
        layers, _ = await self._storage.open()
        # Use Docker's format, because OCI's does not support health checks.
        words = ["build", "--layers", "--format", "docker", "--identity-label=false"]
        words += [*self._storage.buildah.policy_options(), *self._base_image_options()]
        words += [f"--tag={name}" for name in names]
        arguments, environment = build_arguments(build_args)
        words += [*arguments, *(["--target", target] if target else [])]
        words += [option for option, wanted in (("--no-cache", no_cache), ("--pull-always", pull)) if wanted]
        words += [f"--add-host={host}" for host in hosts]
        words += [f"--build-context={name}=docker-image://{image}" for name, image in inputs.images.items()]
        words += [f"--label={key}={value}" for key, value in (labels or {}).items()]
        with (
            self._storage.scratch() as scratch,
            self._storage.buildah.auth_file(await self._storage.logins.file(given=inputs.logins)) as logins,
            self._storage.buildah.secret_files(inputs.secrets) as secret_options,
        ):
            id_file = scratch / "id"
            if instructions is None:
                instructions = scratch / "instructions"
                instructions.write_bytes(inputs.instructions)
            text, files = await asyncio.to_thread(_rewritten, instructions, build_args)
            words += _write_documents(files, scratch / DOCUMENTS)
            # buildah preprocesses files that end in .in, and `#include` could then read any file of the host.
            copied = scratch / "Containerfile"
            copied.write_bytes(text.encode(errors="surrogateescape"))
            words += ["--file", str(copied), "--iidfile", str(id_file)]
            ignored = instructions.with_name(f"{instructions.name}.dockerignore")
            if inputs.filtered:
                ignored = scratch / "ignored"
                ignored.write_text(own_files(context, file))
            words += ["--ignorefile", str(ignored)] if ignored.is_file() else []
            async with self._cleanup_lock:
                self._running += 1
            previous, stale = "", False
            try:
                async with self._steps.contained(
                    scratch, context, self._storage.directory, layers.driver, inputs.network
                ) as containers:
                    output = self._storage.stream(
                        [*words, *logins, *secret_options, *containers, str(context)],
                        f"building {', '.join(names) or context.name}",
                        BUILD_TIMEOUT,
                        environment={**environment, **self._storage.buildah.short_names()},
                        to_error=explain_build,
                    )
                    async with aclosing(output) as lines:
                        async for line in lines:
                            if not isinstance(line, ErrorLine):
                                if stale := not no_cache and is_stale(previous, line):
                                    break
                                previous = line
                            other_name = line.startswith(_TAGGED) and line.removeprefix(_TAGGED) not in names
                            if not other_name and not _SET.fullmatch(line):
                                yield _shown(line)
            finally:
                self._running -= 1
                await asyncio.shield(self._remove_unfinished(layers))
            if not stale:
                yield Result(id_file.read_text().strip())
                return
        yield "An ONBUILD step has a bind mount, so the build starts again without the cache"
        async for line in self.build(
            context, tags=tags, file=file, build_args=build_args, target=target, no_cache=True,
            labels=labels, pull=pull, hosts=hosts, inputs=inputs,
        ):  # fmt: skip
            yield line

    async def _remove_unfinished(self, layers: Layers) -> None:
        """Removes working containers and mounts that a killed build left. Does nothing while other builds run."""
        async with self._cleanup_lock:
            try:
                if self._running or not layers.working_containers():
                    return
                await self._storage.buildah.run(layers.driver, ["rm", "--all"], "the containers of an unfinished build")
            except SwarmError as error:
                log.warning("%s", error)

    def _base_image_options(self) -> list[str]:
        """Returns the TLS options for pulling base images from the default registry."""
        name = self._storage.reference("any").registry
        return (
            self._storage.buildah.registry_options(Reference(name, "any", "latest", ""))
            if self._storage.buildah.default_registry
            else []
        )

    async def import_archive(self, archive: Path, reference: str, changes: list[str]) -> str:
        """Creates an image with one layer from a tar file of a root filesystem. Returns the image's id.

        `changes` are build instructions, for example `CMD ["sh"]`.
        """
        with self._storage.scratch() as scratch:
            try:
                await confined.check_root(archive)
                _link_or_copy(archive, scratch / "root.tar")
                instructions = "\n".join(["FROM scratch", "ADD root.tar /", *changes, ""])
                (scratch / "Containerfile").write_text(instructions)
            except OSError as error:
                raise disk_error(error, scratch) from error
            last = ""
            lines = self.build(
                scratch, tags=[reference] if reference else [], file="", build_args={}, target="", no_cache=True
            )
            async for line in lines:
                last = line
            return last


def _rewritten(instructions: Path, build_args: Mapping[str, str]) -> tuple[str, list[File]]:
    """The text for buildah, and the files that it needs. Raises InvalidArgument."""
    if instructions.stat().st_size > MAX_BYTES:
        raise InvalidArgument(f"the Dockerfile is larger than {MAX_BYTES >> 20} MiB; COPY long texts from files")
    written = instructions.read_bytes().decode(errors="surrogateescape")
    text, files = for_buildah(written, secrets.token_hex(8))
    text = with_cache_keys(text, build_args)
    check_lines(text, written)
    return text, files


def _write_documents(files: list[File], directory: Path) -> list[str]:
    """Returns the option that makes the directory a build context, if there are files."""
    for file in files:
        path = directory / file.path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(file.text.encode(errors="surrogateescape"))
        path.chmod(file.mode)
    return [f"--build-context={DOCUMENTS}={directory}"] if files else []


def _shown(line: str) -> str:
    """buildah also reports its progress on standard error. That is not error output."""
    is_error = isinstance(line, ErrorLine) and not line.startswith(("Trying to pull ", *PULLED))
    return (ErrorLine if is_error else str)(without_build_id(without_cache_keys(line)))


def find_instructions(context: Path, file: str) -> Path:
    candidates = [file] if file else ["Containerfile", "Dockerfile"]
    for name in candidates:
        path = (context / name).resolve()
        if not path.is_relative_to(context.resolve()):
            raise InvalidArgument(f"the file {name} is outside of the build context; put it inside")
        if path.is_file():
            return path
    raise InvalidArgument(f"the build context has no {' or '.join(candidates)}; name the file with --file")


def own_files(context: Path, instructions: str) -> str:
    """The lines of .dockerignore that name files which clients send only for the build itself."""
    path = context / ".dockerignore"
    lines = path.read_text(errors="replace").splitlines() if path.is_file() and not path.is_symlink() else []
    return "".join(f"{line}\n" for line in lines if line.strip().lstrip("/") in (path.name, instructions))


def _link_or_copy(source: Path, target: Path) -> None:
    try:
        target.hardlink_to(source)
    except OSError:
        shutil.copyfile(source, target)
