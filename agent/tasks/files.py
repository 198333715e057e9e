"""Provides the secrets and configs of a container as files in memory.

All tasks of a node share one tmpfs with a directory for each task. A container gets its files as read-only mounts.
Nothing is stored on disk. After a restart of the host, the managers send the content again.
"""

import asyncio
import gzip
import io
import os
import zlib
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import InternalError, InvalidArgument, ResourceExhausted, is_disk_full
from swarm.specs.containers.file_paths import files_of, mode_of
from swarm.specs.containers.files import MAX_UNPACKED_BYTES
from swarm.specs.containers.secret_values import variable_value
from swarm.specs.templates import Values, expanded_command, expanded_file, task_budget
from swarm.v1 import types_pb2 as types

from agent.host import mounting
from agent.runtime.masks import Masks
from agent.runtime.secret_variables import SecretVariables
from agent.session.objects import NamedObjects

TIMEOUT = 20.0  # seconds to wait for the content from the managers


class _File(NamedTuple):
    reference: types.FileReference
    stored: bytes

    def content(self) -> bytes:
        return _decompress(self.stored, self.reference.name) if self.reference.gzip else self.stored


def mount_secrets_tmpfs(directory: Path) -> None:
    """Mounts the tmpfs for secrets and configs at `directory`, unless it is mounted already. It stays until the host restarts.

    Raises InternalError if the mount fails."""
    try:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        if not directory.is_mount():
            mounting.mount_memory(directory)
    except OSError as error:
        raise InternalError(
            f"the tmpfs for secrets and configs cannot be mounted at {directory}: {error.strerror}"
        ) from error


async def write_secrets_and_configs(
    directory: Path,
    container: types.ContainerSpec,
    values: Values,
    objects: NamedObjects,
    masked: Iterable[types.FileReference],
) -> None:
    """Writes the container's secrets and configs into `directory`, named 0, 1, 2 … in the order of `files_of`.

    Also stores the environment variables that come from secrets, the command if it is a template, and the values to hide in
    the task's output: the container's secrets, and the secrets in `masked`.

    Raises Unavailable if the managers did not send the content, InvalidArgument for a bad placeholder, variable or gzip file,
    and ResourceExhausted if the tmpfs is full."""
    contents, variables, command = await _fetch_and_expand_contents(container, values, objects)
    files = [_File(reference, content) for (_, reference), content in zip(files_of(container), contents, strict=True)]
    secrets = [_File(used, (await objects.get(types.Secret, used.id, TIMEOUT)).spec.data) for used in masked]
    secrets += files[: len(container.secrets)]  # with their placeholders filled in
    if files or secrets or command:
        await asyncio.to_thread(_write_files_variables_and_masks, directory, files, variables, command, secrets)


async def _fetch_and_expand_contents(
    container: types.ContainerSpec, values: Values, objects: NamedObjects
) -> tuple[list[bytes], dict[str, str], list[str]]:
    """Fetches the container's secrets and configs from the managers, and fills in their placeholders.

    Returns the contents of the files, the environment variables that come from secrets, and the command if it is a template."""
    secrets = [(await objects.get(types.Secret, used.id, TIMEOUT)).spec for used in container.secrets]
    configs = [(await objects.get(types.Config, used.id, TIMEOUT)).spec for used in container.configs]
    environment = dict(entry.partition("=")[::2] for entry in container.env)
    raw = {
        "secret": _contents_by_target(container.secrets, secrets),
        "config": _contents_by_target(container.configs, configs),
    }
    budget = task_budget()

    def lookup(kind: str, name: str) -> bytes | None:
        return environment.get(name, "").encode() if kind == "env" else raw[kind].get(name)

    async def content(spec: types.FileSpec) -> bytes:
        if not spec.template_driver:
            return spec.data
        subject = f'the template of "{spec.name}"'
        return await asyncio.to_thread(expanded_file, spec.data, subject, values, lookup, budget)

    variables = {}
    for used in container.secret_variables:
        secret = await objects.get(types.Secret, used.id, TIMEOUT)
        variables[used.target] = environment[used.target] = variable_value(used, await content(secret.spec))
    contents = [await content(spec) for spec in (*secrets, *configs)]
    return contents, variables, expanded_command(container, values, lookup, budget)


def _contents_by_target(references: Iterable[types.FileReference], specs: Iterable[types.FileSpec]) -> dict[str, bytes]:
    """The contents of secrets or configs, by the name that a template uses for each: its `target`, or else its own name."""
    return {used.target or used.name: spec.data for used, spec in zip(references, specs, strict=True)}


def _decompress(content: bytes, name: str) -> bytes:
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(content)) as file:
            data = file.read(MAX_UNPACKED_BYTES + 1)
    except (OSError, EOFError, zlib.error) as error:
        raise InvalidArgument(
            f'the secret or config "{name}" is not compressed with gzip, or is damaged; compress it, or leave out gzip=true'
        ) from error
    if len(data) > MAX_UNPACKED_BYTES:
        raise InvalidArgument(
            f'the secret or config "{name}" unpacks to more than {MAX_UNPACKED_BYTES >> 20} MiB, which is the limit; '
            "put the file into the image instead"
        )
    return data


def _write_files_variables_and_masks(
    directory: Path, files: list[_File], variables: dict[str, str], command: list[str], secrets: list[_File]
) -> None:
    try:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        Masks.of([*map(str.encode, variables.values()), *map(_File.content, secrets)]).save(directory)
        if variables or command:
            SecretVariables(directory).save(variables, command)
        for number, file in enumerate(files):
            path = directory / str(number)
            path.unlink(missing_ok=True)
            path.touch(mode=0o600)
            path.write_bytes(file.content())
            os.chown(path, file.reference.uid, file.reference.gid)
            path.chmod(mode_of(file.reference))
    except OSError as error:
        if is_disk_full(error):
            raise ResourceExhausted(
                "this node has no memory left for the service's secrets and configs; make them smaller, or use another node"
            ) from error
        raise
